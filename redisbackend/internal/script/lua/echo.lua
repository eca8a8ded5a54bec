-- See Store.EchoKey.
return serve(function()
  return reply('ok', 0, {label = key})
end)
