local json = require("json")

local name, args = next(json.decode(io.read("l")))
local answer = args.value or args.number and args.number / 2 or json.null
print(json.encode({ ok = (name == "draw" or name == "peek") and math.random(0, 0xffffffff) or answer }))
