#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static char *read_line(void) {
    char *line = NULL;
    size_t room = 0;
    ssize_t length = getline(&line, &room, stdin);
    line[length - 1] = 0;
    return line;
}

#define ASK(...) (printf(__VA_ARGS__), puts(""), read_line())
#define OK(format, answer) printf("{\"ok\":" format "}\n", answer)
#define IS(word) (strcmp(name, word) == 0)

int main(void) {
    char *name = strtok(read_line() + 2, "\""), *members = name + strlen(name) + 3;
    if (IS("refuse") || IS("fail") || IS("raise")) ASK("{\"delete\":{\"table\":\"notes\",\"key\":1}}");
    if (IS("add")) {
        OK("%s", ASK("{\"insert\":{\"table\":\"notes\",%s", members));
    } else if (IS("find")) {
        OK("%s", ASK("{\"find\":{\"table\":\"notes\",\"by\":[\"author\"],\"limit\":10,%s", members));
    } else if (IS("large")) {
        ASK("{\"set\":{\"table\":\"texts\",\"key\":1,\"value\":\"%0*d\"}}", 1 << 20, 0);
        OK("%zu", strlen(ASK("{\"get\":{\"table\":\"texts\",\"key\":1}}")));
    } else if (IS("allocate")) {
        int held = 0;
        for (void *volatile last; held < atoi(members + 12) && (last = malloc(1000000));) held++;
        OK("%d", held);
    } else if (IS("recover")) {
        OK("%s", "\"caught\"");
    } else if (IS("leave")) {
        OK("%s", "\"left\"");
        exit(0);
    } else if (IS("refuse")) {
        puts("{\"err\":\"no\"}");
    } else if (IS("fail")) {
        OK("%s", "null");
        exit(3);
    } else {
        abort();
    }
}
