-- The JSON of Statehouse as plain values. Each value comes back from `decode` and `encode` as it was.
-- Statehouse writes u64, s64, NaN and the infinities as strings, and leaves out a field that is none.

local json = {}

--- Stands for null inside lists and objects, where nil would vanish.
json.null = setmetatable({}, { __name = "null" })

local OBJECT = { __name = "object" }

--- Marks a table as an object. An empty table is otherwise a list.
function json.object(members)
  return setmetatable(members or {}, OBJECT)
end

local function quote(text)
  return '"' .. text:gsub('[%c"\\]', function(char)
    return ("\\u%04x"):format(char:byte())
  end) .. '"'
end

local function encode_float(number)
  if number ~= number then
    return '"NaN"'
  elseif math.abs(number) == math.huge then
    return number > 0 and '"Infinity"' or '"-Infinity"'
  end
  -- 17 digits are exact, and a whole number gets no fraction, so that it also serves as an integer.
  return 1 / number == -math.huge and number == 0 and "-0.0" or ("%.17g"):format(number)
end

function json.encode(value)
  if value == nil or value == json.null then
    return "null"
  elseif type(value) == "string" then
    return quote(value)
  elseif math.type(value) == "float" then
    return encode_float(value)
  elseif type(value) == "number" or type(value) == "boolean" then
    return tostring(value)
  end
  local parts, is_list = {}, getmetatable(value) ~= OBJECT
  for key, member in pairs(value) do
    is_list = is_list and math.type(key) == "integer"
    parts[#parts + 1] = { key, json.encode(member) }
  end
  local texts = {}
  for at, part in ipairs(parts) do
    if is_list then
      assert(part[1] >= 1 and part[1] <= #parts, "a list has a gap: fill it with json.null, or use json.object")
      texts[part[1]] = part[2]
    else
      texts[at] = quote(tostring(part[1])) .. ":" .. part[2]
    end
  end
  return (is_list and "[%s]" or "{%s}"):format(table.concat(texts, ","))
end

local ESCAPES = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }
local WORDS = { null = json.null, ["true"] = true, ["false"] = false }

-- The readers return a value, and the position after it.
local function read_string(line, at)
  local parts = {}
  while true do
    local stop = line:find('["\\]', at)
    parts[#parts + 1] = line:sub(at, stop - 1)
    local mark = line:sub(stop + 1, stop + 1)
    if line:sub(stop, stop) == '"' then
      return table.concat(parts), stop + 1
    elseif mark == "u" then
      parts[#parts + 1], at = utf8.char(tonumber(line:sub(stop + 2, stop + 5), 16)), stop + 6
    else
      parts[#parts + 1], at = ESCAPES[mark] or mark, stop + 2
    end
  end
end

local function read(line, at)
  local first = line:sub(at, at)
  if first == '"' then
    return read_string(line, at + 1)
  elseif first ~= "[" and first ~= "{" then
    local word = line:match("^[^,%]}]+", at)
    return tonumber(word) or WORDS[word], at + #word
  end
  local members, last = first == "{" and json.object() or {}, first == "{" and "}" or "]"
  if line:sub(at + 1, at + 1) == last then
    return members, at + 2
  end
  repeat
    local key = #members + 1
    if first == "{" then
      key, at = read_string(line, at + 2)
    end
    members[key], at = read(line, at + 1)
  until line:sub(at, at) == last
  return members, at + 1
end

--- Parses a line of standard input, which is canonical JSON. A line that is only null gives nil.
function json.decode(line)
  if line ~= "null" then
    return (read(line, 1))
  end
end

return json
