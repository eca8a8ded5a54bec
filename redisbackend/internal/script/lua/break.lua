-- See Store.Break.
return serve(function(token)
  local lock = load()

  if readers.hold(lock) then
    local reader = readers.by_token(tonumber(token))
    if not reader or readers.ends(reader.id) <= now then
      return reply('lost')
    elseif not declared(reader.id) then
      return reply('undeclared', 0, {id = reader.id})
    end
    ignore_maxmemory()
    readers.drop(lock, reader, 'lost', millis(TOMBSTONE_TTL))
    publish('lost', reader.id .. ' ' .. reader.channel)
    return reply('ok')
  end

  local matches = lock.id == me or lock.token == tonumber(token)
  if not lock.held or not matches then
    return reply('lost')
  elseif lock.id ~= me and not declared(lock.id) then
    return reply('undeclared', 0, {id = lock.id})
  end
  ignore_maxmemory()
  -- This write comes first because it fails during a migration, and scripts do not roll back.
  redis.call('SET', tombstone(lock.id), 'lost', 'PX', millis(TOMBSTONE_TTL))
  local holder = lock.id .. ' ' .. lock.channel
  lock.ends = 0
  lock.since = now
  lock.id = NOBODY
  lock.channel = BURIED
  lock.label = ''
  save(lock)
  publish('lost', holder)
  publish('wake', lock.head)
  return reply('ok')
end)
