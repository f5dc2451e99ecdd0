/* Prints tables in aligned columns, or as JSON. */

#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "server/base/json.h"
#include "server/base/rune.h"
#include "server/cli/core/cli_client.h"

void cli_put_cell(struct buffer *table, const char *text)
{
    buffer_append(table, text, strlen(text) + 1);
}

static void table_print_json(const struct buffer *table, size_t columns)
{
    const char *heads[CLI_COLUMNS_MAX] = {0};
    struct buffer json = {0}, pretty = {0};
    size_t count = 0;

    json_open(&json, '[');
    for (const char *cell = table->data; cell < table->data + table->size;
         cell += strlen(cell) + 1, count++) {
        if (count < columns) {
            heads[count] = cell;
            continue;
        }
        if (count % columns == 0) {
            json_open(&json, '{');
        }
        json_member_text(&json, heads[count % columns], cell);
        buffer_append_text(&json, count % columns == columns - 1 ? "}" : "");
    }
    buffer_append_char(&json, ']');
    json_indent(&pretty, buffer_slice(&json));
    (void)cli_print_lines(buffer_slice(&pretty));
    buffer_deinit(&pretty);
    buffer_deinit(&json);
}

void cli_print_table(const struct cli_call *call, const struct buffer *table, size_t columns)
{
    int widths[CLI_COLUMNS_MAX] = {0};
    const char *const end = table->data + table->size;
    /* Scripts read a listing from a pipe, but a report is always for a person. */
    const bool exact = !isatty(STDOUT_FILENO) && !call->command->report;
    size_t column = 0;

    assert(columns > 0 && columns <= CLI_COLUMNS_MAX);
    if (cli_wants_json(call)) {
        table_print_json(table, columns);
        return;
    }
    for (const char *cell = table->data; cell < end; cell += strlen(cell) + 1) {
        const int width = (int)rune_count(slice_from_text(cell));

        widths[column] = width > widths[column] ? width : widths[column];
        column = (column + 1) % columns;
    }
    for (const char *cell = table->data; cell < end; cell += strlen(cell) + 1) {
        column = (column + 1) % columns;
        if (exact) {
            (void)fputs(cell, stdout);
        } else {
            cli_print_harmless(slice_from_text(cell));
        }
        if (column == 0) {
            (void)putchar('\n');
        } else {
            cli_printf("%*s", widths[column - 1] - (int)rune_count(slice_from_text(cell)) + 2, "");
        }
    }
}
