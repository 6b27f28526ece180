// Does what the argument `script` says. Its steps are separated by |, and have ' for each ".
//
//   TEXT      writes a line, and reads the reply      >TEXT   writes a line       :TEXT   writes without a line end
//   <         reads a line                            2TEXT   writes to the log   *N      writes N MiB
//   xN        exits with the status N                 t       reads the clock     r       draws a random number
//   a         aborts
//
// After the last step, the program answers with all that it has read. Hooks and tasks write that to the log.

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static char call[1 << 16], replies[1 << 16], block[1 << 20];

static void replace(char *text, char from, char to) {
    while ((text = strchr(text, from))) *text = to;
}

int main(void) {
    fgets(call, sizeof call, stdin);
    int has_answer = strchr("rp", call[2]) || strncmp(call + 2, "look", 4) == 0;
    char *script = strstr(call, "\"script\":\""), *end = replies;
    script = script ? strtok(script + 10, "\"") : NULL;
    for (char *step = script ? strtok(script, "|") : NULL; step; step = strtok(NULL, "|")) {
        replace(step, '\'', '"');
        unsigned random;
        switch (*step) {
        case '>': puts(step + 1); continue;
        case ':': fputs(step + 1, stdout), fflush(stdout); continue;
        case '2': fprintf(stderr, "%s\n", step + 1); continue;
        case 'x': exit(atoi(step + 1));
        case 'a': abort();
        case 't': end += sprintf(end, "%lld\n", (long long)time(NULL)); continue;
        case 'r': getentropy(&random, sizeof random), end += sprintf(end, "%u\n", random); continue;
        case '*':
            for (int left = atoi(step + 1); left > 0; left--) fwrite(memset(block, ' ', sizeof block), sizeof block, 1, stdout);
            continue;
        case '<': break;
        default: puts(step);
        }
        end += strlen(fgets(end, replies + sizeof replies - end, stdin) ?: "");
    }
    replace(replies, '"', '\''), replace(replies, '\n', '|');
    if (has_answer) printf("{\"ok\":\"%s\"}\n", replies);
    else fprintf(stderr, "%s\n", replies), puts("{\"ok\":null}");
}
