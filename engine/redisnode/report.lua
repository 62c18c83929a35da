#!lua flags=allow-oom
-- Keeps what a replica has seen, on a node that lost data. The reload that makes the node count again removes it.
-- ARGV: the run of the server, whether it is durable (1 or 0), the longest TTL in milliseconds, the term of an offered state,
-- and the nodes that are given up, after the time of that, or an empty text.
local state = KEYS[1]
local run, durable, longest, term, given_up = unpack(ARGV)

local promised, fields, was_durable, report = unpack(redis.call('HMGET', state, '.promised', '.fields', '.durable', '.report'))
-- This is the test of promise.lua, but it compares only the run_id. Two connections can differ in the rest of the run, and a report
-- must not put out a node that remembers for the leader. If the node is out after all, a vote clears .fields, and the next report counts.
local same_process = string.match(promised or '', '^%d+ ([^:]+)') == string.match(run, '^[^:]*')
if tonumber(fields) == redis.call('HLEN', state) and (same_process or (was_durable == '1' and durable == '1')) then
  return 'OK'
end

local function larger(new, old)
  return old and tonumber(old) > tonumber(new) and old or new
end
local its_longest, its_term = string.match(report or '', '^(%d+) (%d+)$')
-- Without the 0 in .fields, the new field could make up for a deleted one, and the node would seem to remember.
redis.call('HSET', state, '.report', larger(longest, its_longest) .. ' ' .. larger(term, its_term), '.fields', 0)
if given_up ~= '' then -- It has a field of its own, because release 0.7 reads .report only if that has two numbers.
  redis.call('HSET', state, '.given-up', given_up)
end
return 'OK'
