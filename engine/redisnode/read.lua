-- Answers whether the node remembers and, with a cursor, the next one and a page of the state.
-- ARGV: the promise, the cursor, how many entries and bytes a page has, about; optionally the size above which a
-- value is answered as empty once the page is full.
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
    bytes = bytes + #found[i]
    local omitted = ARGV[5] and i % 2 == 0 and #found[i] > tonumber(ARGV[5]) and bytes > tonumber(ARGV[4])
    page[length + i] = omitted and '' or found[i]
  end
  length = length + #found
until cursor == '0' or length >= 2 * ARGV[3] or bytes >= tonumber(ARGV[4])
return {remembers, cursor, page}
