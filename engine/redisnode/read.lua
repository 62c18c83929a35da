-- Answers whether the node remembers and, with a cursor, the next one and a page of the state.
-- ARGV: the promise, the cursor, how many entries and bytes a page has, about.
local promised, fields = unpack(redis.call('HMGET', KEYS[1], '.promised', '.fields'))
if promised ~= ARGV[1] then
  return {err = 'REFUSED it has promised ' .. (promised or 'nobody')}
end
local remembers = tonumber(fields) == redis.call('HLEN', KEYS[1]) and 1 or 0
local cursor = ARGV[2]
if cursor == '' then
  return {remembers}
end
local page, length, bytes = {}, 0, 0
repeat
  local found
  cursor, found = unpack(redis.call('HSCAN', KEYS[1], cursor, 'COUNT', '10'))
  for i = 1, #found do
    page[length + i] = found[i]
    bytes = bytes + #found[i]
  end
  length = length + #found
until cursor == '0' or length >= 2 * ARGV[3] or bytes >= tonumber(ARGV[4])
return {remembers, cursor, page}
