/* Splits the lines of /etc/hosts into addresses and names. */

#include "server/net/hosts_file.h"

#include <stdio.h>
#include <stdlib.h>

static bool is_separator(char c)
{
    return c == ' ' || c == '\t' || c == '\r' || c == '\n';
}

/* Removes the first word from `line` and returns it. Returns an empty slice at the end of the line
 * and at a comment. */
static struct slice take_word(struct slice *line)
{
    size_t start = 0;

    while (start < line->size && is_separator(line->data[start])) {
        start++;
    }
    size_t end = start;

    while (end < line->size && !is_separator(line->data[end]) && line->data[end] != '#') {
        end++;
    }
    const struct slice word = slice_from(line->data + start, end - start);

    *line = slice_from(line->data + end, line->size - end);
    return word;
}

void hosts_file_parse_line(struct slice line, hosts_file_visitor *visit, void *context)
{
    const struct slice address = take_word(&line);

    for (struct slice name = take_word(&line); name.size > 0; name = take_word(&line)) {
        visit(context, address, name);
    }
}

void hosts_file_read(hosts_file_visitor *visit, void *context)
{
    FILE *file = fopen("/etc/hosts", "re");
    char *line = NULL;
    size_t capacity = 0;
    ssize_t size;

    if (file == NULL) {
        return;
    }
    while ((size = getline(&line, &capacity, file)) > 0) {
        hosts_file_parse_line(slice_from(line, (size_t)size), visit, context);
    }
    free(line);
    (void)fclose(file); /* Nothing was written. */
}
