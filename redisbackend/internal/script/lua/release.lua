-- See Store.Release.
local kind = ARGV[5]
local lock = load()
local holds = lock.held and lock.id == me
local late = kind == 'late' or kind == 'withdraw'
local keep = millis(late and LATE_TOMBSTONE_TTL or TOMBSTONE_TTL)

ignore_maxmemory()
if kind ~= 'plain' and (not holds or lock.head ~= '') then
  dequeue(member)
  update_head(lock)
end

if holds then
  -- The source of a migration refuses new keys. The next grant then writes the tombstone.
  local stored = redis.pcall('SET', tombstone(me), 'done', 'PX', keep)
  if type(stored) == 'table' and stored.ok then
    lock.channel = BURIED
  end
  lock.ends, lock.since, lock.label = 0, now, ''
  save(lock)
  publish('wake', lock.head)
  return reply('ok')
end

local done = kind == 'withdraw' or lock.id == me and lock.ends == 0
local outcome = redis.call('GET', tombstone(me))
if not outcome or outcome == 'expired' then
  redis.call('SET', tombstone(me), done and 'done' or 'lost', 'PX', keep)
elseif late then
  redis.call('PEXPIRE', tombstone(me), keep)
end
if not lock.held then
  publish('wake', lock.head) -- the last wake-up may have gone to this request
end
return reply((done or outcome == 'done') and 'ok' or 'lost')
