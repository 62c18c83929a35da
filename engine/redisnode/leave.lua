#!lua flags=allow-oom
-- Puts out a primary whose address has moved, and marks it as left.
-- ARGV: the run_id of the server, so that the mark does not count on a copy.
return redis.call('HSET', KEYS[1], '.fields', 0, '.left', ARGV[1])
