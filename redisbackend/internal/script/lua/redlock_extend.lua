-- See Store.ExtendVote.
local ttl, label, attempt = tonumber(ARGV[5]), ARGV[6], tonumber(ARGV[7])
local lock = load()

if not lock.held or lock.id ~= me then
  return reply('lost')
elseif attempt_of(lock) < attempt then
  lock.label = label -- the earlier attempt's yield may still be in flight
end
lock.ends = now + ttl
overwrite(lock)
return reply('ok')
