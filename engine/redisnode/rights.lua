-- Answers which of the commands that the scripts use the user may not run. Newer servers check the number of arguments, too.
local state, reload = KEYS[1], KEYS[2]
local missing = {}
for _, call in ipairs({
  {'hget', state, 'field'}, {'hmget', state, 'field'}, {'hlen', state}, {'hscan', state, '0'}, {'hset', state, 'field', 'value'},
  {'hdel', state, 'field'}, {'unlink', reload}, {'rename', reload, state}, {'time'},
}) do
  local exists, allowed = pcall(redis.acl_check_cmd, unpack(call)) -- It fails for a command that was renamed or disabled.
  if not (exists and allowed) then
    table.insert(missing, call[1])
  end
end
return missing
