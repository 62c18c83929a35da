#!lua flags=allow-oom
-- Adds a part of a reload, kept beside the state. There, .last is how many parts have come.
-- ARGV: the promise, the number of the part from 0, keys and values.
local promised = redis.call('HGET', KEYS[1], '.promised')
if promised ~= ARGV[1] then
  return {err = 'REFUSED it has promised ' .. (promised or 'nobody')}
end
local reload = KEYS[2]
local parts, fields = unpack(redis.call('HMGET', reload, '.last', '.fields'))
if (parts or '0') ~= ARGV[2] then
  return {err = 'REFUSED it has ' .. (parts or 0) .. ' parts of the reload'}
end
-- The promise is longer than 64 bytes, which makes the hash a table: Redis is ten times slower to change a short list.
redis.call('HSET', reload, '.promised', promised, '.last', ARGV[2] + 1, '.fields', 0)
for i = 3, #ARGV, 4000 do -- unpack has a limit of some thousand values
  redis.call('HSET', reload, unpack(ARGV, i, math.min(i + 3999, #ARGV)))
end
return redis.call('HSET', reload, '.fields', redis.call('HLEN', reload))
