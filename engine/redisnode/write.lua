#!lua flags=allow-oom
-- Applies a batch to the state.
-- ARGV: the promise, the batch before (without its clock), how many keys are deleted, these keys; then keys and values, .last among them.
local state, first = KEYS[1], 4 + ARGV[3]
local promised, last, fields = unpack(redis.call('HMGET', state, '.promised', '.last', '.fields'))
if promised ~= ARGV[1] then
  return {err = 'REFUSED it has promised ' .. (promised or 'nobody')}
end
local before = redis.call('HLEN', state)
if tonumber(fields) ~= before then
  return {err = 'FORGOT'}
end
if string.sub(last, 1, #ARGV[2]) ~= ARGV[2] then
  return {err = 'REFUSED its last batch is ' .. last}
end

-- Deletions come first. Should the right to write be missing after them, too few fields are left, and the node is out.
local after = before
for i = 4, first - 1, 4000 do -- unpack has a limit of some thousand values
  after = after - redis.call('HDEL', state, unpack(ARGV, i, math.min(i + 3999, first - 1)))
end
for i = first, #ARGV, 4000 do
  after = after + redis.call('HSET', state, unpack(ARGV, i, math.min(i + 3999, #ARGV)))
end
if after ~= before then
  redis.call('HSET', state, '.fields', string.format('%d', after)) -- Redis would format a number as a float, slowly
end
return 'OK'
