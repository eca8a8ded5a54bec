-- See Store.Repair.
return serve_unless_full(function(ends, label, token, quarantine, serve_by)
  ends, token, serve_by = tonumber(ends), tonumber(token), tonumber(serve_by)
  local req = request()
  local lock, intact = load(), intact_since()

  -- A vote that merely expired on this server may be restored.
  local outcome = redis.call('GET', tombstone(me))
  local ended = outcome and outcome ~= 'expired'
  local released = lock.id == me and lock.ends == 0
  local quarantined = not intact or now < intact + quarantine
  if ended or released then
    return reply('finished')
  elseif now >= ends or now > serve_by then
    return reply('late')
  elseif lock.held or quarantined then
    return reply('skipped')
  elseif not bury(req, lock, 'expired') then
    return reply('undeclared', 0, {id = lock.id})
  end
  -- Failed attempts of other requests may have left a greater token here.
  return grant(req, lock, 'poll', math.max(token, lock.token), ends, label)
end)
