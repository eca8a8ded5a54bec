-- See Store.Extend.
local ttl = tonumber(ARGV[5])
local lock = load()

if not lock.held or lock.id ~= me then
  return reply('lost')
end
lock.ends = now + ttl
overwrite(lock)
return reply('ok')
