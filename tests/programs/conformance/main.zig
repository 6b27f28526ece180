const std = @import("std");

var input: std.Io.File.Reader = undefined;
var output: std.Io.File.Writer = undefined;

fn say(comptime format: []const u8, arguments: anytype) !void {
    try output.interface.print(format ++ "\n", arguments);
    try output.interface.flush();
}

fn ask(comptime format: []const u8, arguments: anytype) ![]u8 {
    try say(format, arguments);
    return (try input.interface.takeDelimiter('\n')).?;
}

pub fn main(init: std.process.Init) !void {
    const memory = init.arena.allocator();
    input = std.Io.File.stdin().readerStreaming(init.io, try memory.alloc(u8, 2 << 20));
    output = std.Io.File.stdout().writerStreaming(init.io, try memory.alloc(u8, 4096));
    const call = try memory.dupe(u8, (try input.interface.takeDelimiter('\n')).?);
    const end = std.mem.indexOfScalarPos(u8, call, 2, '"').?;
    const members = call[end + 3 ..];
    const Name = enum { add, find, large, allocate, recover, leave, refuse, fail, raise };
    const name = std.meta.stringToEnum(Name, call[2..end]).?;
    if (name == .refuse or name == .fail or name == .raise) _ = try ask("{s}", .{"{\"delete\":{\"table\":\"notes\",\"key\":1}}"});
    switch (name) {
        .add => try say("{{\"ok\":{s}}}", .{try ask("{{\"insert\":{{\"table\":\"notes\",{s}", .{members})}),
        .find => try say("{{\"ok\":{s}}}", .{try ask("{{\"find\":{{\"table\":\"notes\",\"by\":[\"author\"],\"limit\":10,{s}", .{members})}),
        .large => {
            const text = try memory.alloc(u8, 1 << 20);
            @memset(text, 'x');
            _ = try ask("{{\"set\":{{\"table\":\"texts\",\"key\":1,\"value\":\"{s}\"}}}}", .{text});
            try say("{{\"ok\":{d}}}", .{(try ask("{s}", .{"{\"get\":{\"table\":\"texts\",\"key\":1}}"})).len});
        },
        .allocate => {
            const count = try std.fmt.parseInt(usize, members[12 .. members.len - 2], 10);
            try say("{{\"ok\":{d}}}", .{(try memory.alloc([1_000_000]u8, count)).len});
        },
        .recover => if (std.fmt.parseInt(u8, call, 10)) |_| unreachable else |_| try say("{{\"ok\":\"caught\"}}", .{}),
        .leave, .fail => {
            try say("{{\"ok\":{s}}}", .{if (name == .leave) "\"left\"" else "null"});
            std.process.exit(if (name == .leave) 0 else 3);
        },
        .refuse => try say("{{\"err\":\"no\"}}", .{}),
        .raise => return error.Raised,
    }
}
