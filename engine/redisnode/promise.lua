#!lua flags=allow-oom
-- Allows one permitd server to write here, in one term, and answers the record; without a term it only answers.
-- ARGV: the run of the server, whether it has started as a durable one (1 or 0); term, server_id, name of the cluster, its former
-- name, whether the server is durable now.
local state, reload = KEYS[1], KEYS[2]
local run, durable, term, server_id, cluster, formerly, durable_now = unpack(ARGV)

local record = redis.call('HMGET', state, '.promised', '.fields', '.durable', '.cluster', '.last', 'leader', 'longest',
  '.report', '.given-up', '.witnesses', '.left', 'installation')
local promised, fields, was_durable, its_cluster = unpack(record, 1, 4)
local its_term, its_run = string.match(promised or '', '^(%d+) (%S+)')
local remembers = tonumber(fields) == redis.call('HLEN', state) and (its_run == run or (was_durable == '1' and durable == '1'))
local parts = redis.call('HGET', reload, '.last')

local outcome = 'ok'
if term and its_cluster and its_cluster ~= cluster and its_cluster ~= formerly then
  outcome = 'other cluster'
elseif term and tonumber(term) <= tonumber(its_term or 0) then
  outcome = 'refused'
elseif term then
  promised, its_cluster, parts = term .. ' ' .. run .. ' ' .. server_id, cluster, false
  redis.call('UNLINK', reload)
  redis.call('HSET', state, '.promised', promised, '.fields', remembers and fields or 0, '.durable', durable_now, '.cluster', cluster)
end
-- parsePromiseReply in record.go names these values.
local time = redis.call('TIME')
return {outcome, remembers and '1' or '0', promised, its_cluster, record[5], parts, record[6], record[7],
  time[1], time[2], record[8], record[9], record[10], record[11], record[12]}
