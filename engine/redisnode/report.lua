#!lua flags=allow-oom
-- Keeps what a replica has seen, on a node that lost data. The reload that makes the node count again removes it.
-- ARGV: the run of the server, whether it is durable (1 or 0), the longest TTL in milliseconds, the term of an offered state.
local state = KEYS[1]
local run, durable, longest, term = unpack(ARGV)

local promised, fields, was_durable, report = unpack(redis.call('HMGET', state, '.promised', '.fields', '.durable', '.report'))
local its_run = string.match(promised or '', '^%d+ (%S+)')
if tonumber(fields) == redis.call('HLEN', state) and (its_run == run or (was_durable == '1' and durable == '1')) then
  return 'OK' -- The node remembers, by the same test as in promise.lua.
end

local function larger(new, old)
  return old and tonumber(old) > tonumber(new) and old or new
end
local its_longest, its_term = string.match(report or '', '^(%d+) (%d+)$')
-- Without the 0 in .fields, the new field could make up for a deleted one, and the node would seem to remember.
redis.call('HSET', state, '.report', larger(longest, its_longest) .. ' ' .. larger(term, its_term), '.fields', 0)
return 'OK'
