-- See Store.Raise.
return serve(function(token)
  token = tonumber(token)
  local lock = load()

  if not lock.held or lock.id ~= me then
    return reply('lost')
  elseif lock.token < token then
    lock.token = token
    save(lock)
  end
  return reply('ok', lock.token)
end)
