//! Writes and reads a snapshot of any size, with one chunk in memory at a time.
//!
//! The host takes at most 1 MiB in a `write`, and a `read` may return fewer bytes than its limit.

const std = @import("std");

const c = @import("c");

/// Small enough for the stack.
const chunk_bytes = 16 * 1024;

/// Collects small values into chunks, and splits large ones.
pub const Writer = struct {
    chunk: [chunk_bytes]u8 = undefined,
    used: usize = 0,

    /// Appends bytes to the snapshot.
    pub fn write(writer: *Writer, bytes: []const u8) void {
        var rest = bytes;
        while (rest.len > 0) {
            if (writer.used == chunk_bytes) writer.flush();
            const count = @min(rest.len, chunk_bytes - writer.used);
            @memcpy(writer.chunk[writer.used..][0..count], rest[0..count]);
            writer.used += count;
            rest = rest[count..];
        }
    }

    /// Appends a number, with its lowest byte first.
    pub fn writeInt(writer: *Writer, comptime Int: type, value: Int) void {
        var bytes: [@sizeOf(Int)]u8 = undefined;
        std.mem.writeInt(Int, &bytes, value, .little);
        writer.write(&bytes);
    }

    /// Writes what has been collected. Call it after the last value.
    pub fn flush(writer: *Writer) void {
        var chunk: c.resident_list_u8_t = .{ .ptr = &writer.chunk, .len = writer.used };
        c.statehouse_machine_snapshot_stream_write(&chunk);
        writer.used = 0;
    }
};

/// Reads values of exact sizes, wherever the chunks end.
pub const Reader = struct {
    chunk: c.resident_list_u8_t = .{ .ptr = null, .len = 0 },
    used: usize = 0,

    /// Fills `bytes`. Fails if the snapshot ends before.
    pub fn read(reader: *Reader, bytes: []u8) error{EndsEarly}!void {
        var rest = bytes;
        while (rest.len > 0) {
            if (reader.isAtEnd()) return error.EndsEarly;
            const count = @min(rest.len, reader.chunk.len - reader.used);
            @memcpy(rest[0..count], reader.chunk.ptr[reader.used .. reader.used + count]);
            reader.used += count;
            rest = rest[count..];
        }
    }

    /// Reads a number that `writeInt` wrote.
    pub fn readInt(reader: *Reader, comptime Int: type) error{EndsEarly}!Int {
        var bytes: [@sizeOf(Int)]u8 = undefined;
        try reader.read(&bytes);
        return std.mem.readInt(Int, &bytes, .little);
    }

    /// Whether all bytes have been read.
    pub fn isAtEnd(reader: *Reader) bool {
        if (reader.used == reader.chunk.len) {
            c.resident_list_u8_free(&reader.chunk);
            c.statehouse_machine_snapshot_stream_read(chunk_bytes, &reader.chunk);
            reader.used = 0;
        }
        return reader.chunk.len == 0;
    }

    /// Fails if bytes are left over.
    pub fn finish(reader: *Reader) error{LeftOver}!void {
        if (!reader.isAtEnd()) return error.LeftOver;
    }

    pub fn deinit(reader: *Reader) void {
        c.resident_list_u8_free(&reader.chunk);
    }
};

/// Explains why a restore has failed.
pub fn message(failure: anyerror) []const u8 {
    return switch (failure) {
        error.EndsEarly => "the snapshot ends too early",
        error.LeftOver => "the snapshot has bytes left over",
        else => @errorName(failure),
    };
}
