-- See Store.Raise.
local token = tonumber(ARGV[5])
local lock = load()

if not lock.held or lock.id ~= me then
  return reply('lost')
elseif lock.token < token then
  lock.token = token
  save(lock)
end
return reply('ok', lock.token)
