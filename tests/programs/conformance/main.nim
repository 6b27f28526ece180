import std/[sequtils, strutils]

proc ask(request: string): string =
  echo request
  stdin.readLine

proc ok(answer: auto) =
  echo """{"ok":""", answer, "}"

let parts = stdin.readLine[2 .. ^1].split("\":{", 1)
let (name, members) = (parts[0], parts[1])
if name in ["refuse", "fail", "raise"]:
  discard ask("""{"delete":{"table":"notes","key":1}}""")

case name
of "add": ok ask("""{"insert":{"table":"notes",""" & members)
of "find": ok ask("""{"find":{"table":"notes","by":["author"],"limit":10,""" & members)
of "large":
  discard ask("""{"set":{"table":"texts","key":1,"value":"""" & 'x'.repeat(1 shl 20) & "\"}}")
  ok ask("""{"get":{"table":"texts","key":1}}""").len
of "allocate": ok newSeqWith(members[12 .. ^3].parseInt, newString(1_000_000)).len
of "recover":
  try: ok name.parseInt
  except ValueError: ok "\"caught\""
of "leave":
  ok "\"left\""
  quit 0
of "refuse": echo """{"err":"no"}"""
of "fail":
  ok "null"
  quit 3
else: raise newException(ValueError, "raised")
