-- See Store.Yield.
local mode, attempt, arrival = ARGV[5], tonumber(ARGV[6]), ARGV[7]
local lock = load()

if not lock.held or lock.id ~= me or attempt_of(lock) > attempt then
  return reply('skipped')
end
if mode ~= 'once' then
  enqueue(arrival)
  lock.head = first_waiter()
end
lock.ends, lock.since, lock.id, lock.channel, lock.label = 0, now, NOBODY, BURIED, ''
save(lock)
if lock.head ~= member then
  publish('wake', lock.head)
end
return reply('ok')
