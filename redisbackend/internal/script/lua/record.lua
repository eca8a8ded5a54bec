-- See Store.Record. The only key holds "<token> <seq> <value>".
return serve(function(op, token, seq, value)
  local stored = redis.call('GET', key)
  local fence, last, old = string.match(stored or '0 0 ', '^(%d+) (%d+) (.*)$')
  if not fence then
    error('key ' .. key .. ' does not hold a record: choose another prefix')
  end
  -- A replica's copy may be old. This write changes nothing, but fails there.
  local probe = {'SET', key, '', stored and 'NX' or 'XX'}
  local refusal = redis.pcall(unpack(probe))
  if type(refusal) == 'table' and string.find(refusal.err, 'READONLY', 1, true) then
    redis.call(unpack(probe)) -- raises the error
  end

  if op == 'read' then
    return reply('ok', tonumber(fence), {id = last, label = old})
  elseif op == 'delete' then
    redis.call('PEXPIRE', key, 0) -- unlike DEL, it needs no further permission
    return reply('ok')
  elseif op == 'write' then
    if fence ~= token or tonumber(last) > tonumber(seq) then
      return reply('stale')
    end
    redis.call('SET', key, token .. ' ' .. seq .. ' ' .. value)
    return reply('ok')
  elseif tonumber(fence) > tonumber(token) then
    return reply('stale')
  end
  -- A repeated claim writes too, because WAIT covers only its own connection's writes.
  last = fence == token and last or '0'
  redis.call('SET', key, token .. ' ' .. last .. ' ' .. old)
  return reply('ok', tonumber(token), {id = last, label = old})
end)
