#!lua flags=allow-oom
-- Makes a reload the state.
-- ARGV: the promise, how many parts there are, the batch that the reload is a copy of.
local state, reload = KEYS[1], KEYS[2]
local promised, durable, cluster = unpack(redis.call('HMGET', state, '.promised', '.durable', '.cluster'))
if promised ~= ARGV[1] then
  return {err = 'REFUSED it has promised ' .. (promised or 'nobody')}
end
local parts, fields = unpack(redis.call('HMGET', reload, '.last', '.fields'))
if parts ~= ARGV[2] or tonumber(fields) ~= redis.call('HLEN', reload) then
  return {err = 'REFUSED it has ' .. (parts or 0) .. ' parts of the reload, or lost some of them'}
end
redis.call('HSET', reload, '.last', ARGV[3], '.durable', durable, '.cluster', cluster,
  '.fields', fields + 2) -- .durable and .cluster are new
redis.call('UNLINK', state)
return redis.call('RENAME', reload, state)
