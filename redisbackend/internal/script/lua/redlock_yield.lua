-- See Store.Yield.
return serve(function(mode, attempt, arrival)
  local lock = load()

  if not lock.held or lock.id ~= me or attempt_of(lock) > tonumber(attempt) then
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
end)
