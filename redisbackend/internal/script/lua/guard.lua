-- Reads or stores a value, unless a greater token has done so before.
--
-- KEYS   1 a hash with the fields "token" and "value"
-- ARGV   1 token   2 value; missing: it is read
-- Reply  {1, value}   done; no value if there is none or it was stored
--        {0}          refused: the token is stale
local highest = redis.call('HGET', KEYS[1], 'token') or ''
-- The digits are compared as text, because Lua rounds numbers above 2^53.
if #highest > #ARGV[1] or (#highest == #ARGV[1] and highest > ARGV[1]) then
  return {0}
end
if ARGV[2] then
  redis.call('HSET', KEYS[1], 'token', ARGV[1], 'value', ARGV[2])
  return {1}
end
redis.call('HSET', KEYS[1], 'token', ARGV[1])
return {1, redis.call('HGET', KEYS[1], 'value')}
