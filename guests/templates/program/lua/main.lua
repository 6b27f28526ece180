local json = require("json")

--- Sends a request to the tables, and returns its reply. A missing row is nil, as is `next` of the last page.
local function ask(request)
  print(json.encode(request))
  local reply = json.decode(io.read("l"))
  if request.find and reply.next == json.null then
    reply.next = nil
  end
  return reply
end

local functions = {}

function functions.add(args)
  if args.text == "" then
    return { err = "empty-text" }
  end
  return { ok = ask({ insert = { table = "notes", value = { author = args.author, text = args.text } } }) }
end

function functions.remove(args)
  return ask({ delete = { table = "notes", key = args.id } }) and { ok = json.null } or { err = "unknown-note" }
end

function functions.latest(args)
  local range = { table = "notes", by = { "author" }, prefix = { args.author }, reverse = true, limit = 100 }
  local texts = {}
  -- Each row is a list of its key and its value.
  for at, row in ipairs(ask({ find = range }).rows) do
    texts[at] = row[2].text
  end
  return { ok = texts }
end

local name, args = next(json.decode(io.read("l")))
local result = functions[name](args)
-- `{ ok = nil }` is an empty table.
print(next(result) and json.encode(result) or '{"ok":null}')
