// Debian's LDC has no runtime for WASI, so this is the subset "better C", with the C library.
extern (C) {
    int printf(const char*, ...);
    int getchar();
    int atoi(const char*);
    void* malloc(size_t);
    void exit(int);
    void abort();
    // The compiler expects this of the C library.
    void __assert(const char*, const char*, uint) { abort(); }
}

char[] readLine() {
    auto line = cast(char*) malloc(2 << 20);
    size_t length;
    while ((line[length] = cast(char) getchar()) != '\n') length++;
    line[length] = 0;
    return line[0 .. length];
}

char[] ask(Arguments...)(const char* format, Arguments arguments) {
    printf(format, arguments);
    printf("\n");
    return readLine();
}

void ok(const char[] answer) { printf("{\"ok\":%s}\n", answer.ptr); }
void ok(size_t answer) { printf("{\"ok\":%zu}\n", answer); }

extern (C) int __main_argc_argv(int, char**) {
    auto call = readLine();
    size_t end = 2;
    while (call[end] != '"') end++;
    auto name = call[2 .. end];
    auto members = &call[end + 3];
    if (name == "refuse" || name == "fail" || name == "raise") ask(`{"delete":{"table":"notes","key":1}}`);
    switch (name) {
    case "add": ok(ask(`{"insert":{"table":"notes",%s`, members)); break;
    case "find": ok(ask(`{"find":{"table":"notes","by":["author"],"limit":10,%s`, members)); break;
    case "large":
        ask(`{"set":{"table":"texts","key":1,"value":"%0*d"}}`, 1 << 20, 0);
        ok(ask(`{"get":{"table":"texts","key":1}}`).length);
        break;
    case "allocate":
        __gshared void*[100] held;
        size_t count;
        while (count < atoi(members + 12) && (held[count] = malloc(1_000_000)) != null) count++;
        ok(count);
        break;
    case "recover": ok(`"caught"`); break;
    case "leave": ok(`"left"`); exit(0); break;
    case "refuse": printf("{\"err\":\"no\"}\n"); break;
    case "fail": ok("null"); exit(3); break;
    default: abort();
    }
    return 0;
}
