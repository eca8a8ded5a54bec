-- See Store.Yield.
return serve(function(mode, attempt, arrival)
  local req = request()
  local lock = load()

  local holds = lock.held and lock.id == me
  if not holds or attempt_of(lock) > tonumber(attempt) then
    return reply('skipped')
  end
  if mode ~= 'once' then
    enqueue(req, arrival)
    lock.head = first_waiter()
  end
  lock.ends = 0
  lock.since = now
  lock.id = NOBODY
  lock.channel = BURIED
  lock.label = ''
  save(lock)
  if lock.head ~= member then
    publish('wake', lock.head)
  end
  return reply('ok')
end)
