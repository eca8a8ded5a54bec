-- See Store.Break.
local token = tonumber(ARGV[5])
local lock = load()

if not lock.held or lock.id ~= me and lock.token ~= token then
  return reply('lost')
elseif lock.id ~= me and not declared(lock.id) then
  return reply('undeclared', 0, {id = lock.id})
end
ignore_maxmemory()
-- This write comes first because it fails during a migration, and scripts do not roll back.
redis.call('SET', tombstone(lock.id), 'lost', 'PX', millis(TOMBSTONE_TTL))
local holder = lock.id .. ' ' .. lock.channel
lock.ends, lock.since, lock.id, lock.channel, lock.label = 0, now, NOBODY, BURIED, ''
save(lock)
publish('lost', holder)
publish('wake', lock.head)
return reply('ok')
