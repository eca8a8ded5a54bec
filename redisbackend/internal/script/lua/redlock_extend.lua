-- See Store.ExtendVote.
return serve(function(ttl, label, attempt)
  local lock = load()

  if not lock.held or lock.id ~= me then
    return reply('lost')
  elseif attempt_of(lock) < tonumber(attempt) then
    lock.label = label -- the earlier attempt's yield may still be in flight
  end
  lock.ends = renewed(lock.ends, ttl)
  overwrite(lock)
  return reply('ok')
end)
