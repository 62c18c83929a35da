-- Answers 1 if no key of the state begins with one of the prefixes in ARGV. To bound its time, it looks at about 100 keys, and
-- answers 0 for a larger state.
for _, prefix in ipairs(ARGV) do
  local cursor, found = unpack(redis.call('HSCAN', KEYS[1], '0', 'MATCH', prefix .. '*', 'COUNT', '100'))
  if cursor ~= '0' or #found > 0 then
    return 0
  end
end
return 1
