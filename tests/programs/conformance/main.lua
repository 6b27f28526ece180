local function ask(request)
  print(request)
  return io.read("l")
end

local function ok(answer)
  print('{"ok":' .. answer .. "}")
end

local name, members = io.read("l"):match('^{"(%a+)":{(.*)$')
if name == "refuse" or name == "fail" or name == "raise" then
  ask('{"delete":{"table":"notes","key":1}}')
end

if name == "add" then
  ok(ask('{"insert":{"table":"notes",' .. members))
elseif name == "find" then
  ok(ask('{"find":{"table":"notes","by":["author"],"limit":10,' .. members))
elseif name == "large" then
  ask('{"set":{"table":"texts","key":1,"value":"' .. ("x"):rep(1 << 20) .. '"}}')
  ok(#ask('{"get":{"table":"texts","key":1}}'))
elseif name == "allocate" then
  local held = {}
  for at = 1, tonumber(members:match("%d+")) do
    held[at] = ("x"):rep(1000):rep(1000)
  end
  ok(#held)
elseif name == "recover" then
  ok(select(2, pcall(error, '"caught"', 0)))
elseif name == "leave" then
  ok('"left"')
  os.exit(0)
elseif name == "refuse" then
  print('{"err":"no"}')
elseif name == "fail" then
  ok("null")
  os.exit(3)
else
  error("raised")
end
