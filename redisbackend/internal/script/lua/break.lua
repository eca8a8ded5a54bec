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
  elseif not lock.held or lock.id ~= me and lock.token ~= tonumber(token) then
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
end)
