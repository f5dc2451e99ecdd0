/* Parses and evaluates address templates in one pass. */

#include "server/config/template.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "kv/util/macros.h"

enum { TEMPLATE_ARGUMENTS_MAX = 3 };

#define SPACES " \t\r\n"

/* The letters are used in the signatures of the functions. */
enum value_kind { VALUE_NONE = 0, VALUE_TEXT = 't', VALUE_NUMBER = 'n', VALUE_LIST = 'l' };

struct value {
    enum value_kind kind;
    struct buffer text; /* NUL-terminated once the value is complete. */
    long number;
    struct interfaces list;
};

struct template_run {
    const char *at;
    const struct interfaces *all;
    bool is_local;
    unsigned depth;
    struct errmsg *err;
};

static void value_deinit(struct value *value)
{
    buffer_deinit(&value->text);
    free(value->list.items);
    *value = (struct value){0};
}

static int value_end_text(const struct template_run *run, struct value *value)
{
    value->kind = VALUE_TEXT;
    buffer_append_char(&value->text, '\0');
    if (value->text.size > TEMPLATE_RESULT_BYTES_MAX) {
        return errmsg_set(run->err, -1, "the result exceeds %d bytes", TEMPLATE_RESULT_BYTES_MAX);
    }
    return value->text.failed ? errmsg_set(run->err, -1, "out of memory") : 0;
}

static int value_set_all(const struct template_run *run, struct value *value)
{
    value->kind = VALUE_LIST;
    value->list.items = calloc(run->all->count + 1, sizeof(struct interface));
    if (value->list.items == NULL) {
        return errmsg_set(run->err, -1, "out of memory");
    }
    for (; value->list.count < run->all->count; value->list.count++) {
        value->list.items[value->list.count] = run->all->items[value->list.count];
    }
    return 0;
}

/* --- functions ---
 *
 * Each function receives its list in `value`, and replaces it with the result. `arguments` holds
 * the other arguments, whose kinds match the signature. */

struct function;
typedef int (*function_call)(const struct template_run *run, const struct function *function,
                             const struct value *arguments, struct value *value);

struct function {
    const char *name;
    const char *signature;
    function_call call;
    /* For the functions named Get: the sort criteria or NULL, and how the addresses are selected
     * and returned. */
    const char *order;
    enum { ANY, DEFAULT, PRIVATE, PUBLIC } scope;
    enum { AS_LIST, AS_FIRST, AS_ALL } form;
};

/* Replaces the list with one attribute of its first `count` addresses. */
static int join_list(const struct template_run *run, const char *attribute, const char *separator,
                     size_t count, struct value *value)
{
    interfaces_drop_link_local(&value->list, run->is_local);
    for (size_t i = 0;
         i < value->list.count && i < count && value->text.size <= TEMPLATE_RESULT_BYTES_MAX; i++) {
        buffer_append_text(&value->text, i > 0 ? separator : "");
        if (interface_put(&value->list.items[i], attribute, &value->text, run->err) != 0) {
            return -1;
        }
    }
    return value_end_text(run, value);
}

/* Replaces `value` with the addresses of the interfaces that match `name`, or of all if it is
 * NULL. */
static int select_named(const struct template_run *run, const char *name, struct value *value)
{
    value_deinit(value);
    if (value_set_all(run, value) != 0) {
        return -1;
    }
    return name == NULL ? 0 : interfaces_filter(&value->list, true, "name", name, run->err);
}

static int call_get(const struct template_run *run, const struct function *function,
                    const struct value *arguments, struct value *value)
{
    const bool named = function->signature[0] == VALUE_TEXT;
    const bool scoped = function->scope == PRIVATE || function->scope == PUBLIC;
    struct interfaces *list = &value->list;
    struct errmsg *err = run->err;

    if (select_named(run, named ? arguments[0].text.data : NULL, value) != 0 ||
        ((scoped || function->form == AS_FIRST) &&
         interfaces_filter(list, true, "flags", "forwardable", err) != 0)) {
        return -1;
    }
    /* GetInterfaceIP falls back to an address that is not forwardable, such as that of "lo". */
    if ((named && list->count == 0 && select_named(run, arguments[0].text.data, value) != 0) ||
        (scoped && function->form != AS_ALL &&
         interfaces_filter(list, true, "flags", "up", err) != 0) ||
        (scoped && interfaces_filter(list, function->scope == PRIVATE, "rfc", "6890", err) != 0) ||
        (function->order != NULL && interfaces_sort(list, function->order, err) != 0)) {
        return -1;
    }
    while (function->scope == DEFAULT && list->count > 0 &&
           !list->items[list->count - 1].is_default) {
        list->count--;
    }
    return function->form == AS_LIST
               ? 0
               : join_list(run, "address", " ", function->form == AS_FIRST ? 1 : SIZE_MAX, value);
}

static int call_filter(const struct template_run *run, const struct function *function,
                       const struct value *arguments, struct value *value)
{
    return interfaces_filter(&value->list, strcmp(function->name, "include") == 0,
                             arguments[0].text.data, arguments[1].text.data, run->err);
}

static int call_sort(const struct template_run *run, const struct function *function,
                     const struct value *arguments, struct value *value)
{
    (void)function;
    return interfaces_sort(&value->list, arguments[0].text.data, run->err);
}

static int call_unique(const struct template_run *run, const struct function *function,
                       const struct value *arguments, struct value *value)
{
    (void)function;
    interfaces_drop_link_local(&value->list, run->is_local);
    return interfaces_unique(&value->list, arguments[0].text.data, run->err);
}

static int call_math(const struct template_run *run, const struct function *function,
                     const struct value *arguments, struct value *value)
{
    (void)function;
    return interfaces_math(&value->list, arguments[0].text.data, arguments[1].text.data, run->err);
}

static int call_limit(const struct template_run *run, const struct function *function,
                      const struct value *arguments, struct value *value)
{
    (void)function;
    if (arguments[0].number < 0) {
        return errmsg_set(run->err, -1, "the limit is negative");
    }
    interfaces_drop_link_local(&value->list, run->is_local);
    if ((size_t)arguments[0].number < value->list.count) {
        value->list.count = (size_t)arguments[0].number;
    }
    return 0;
}

/* Skips the first addresses. A negative offset counts from the end. */
static int call_offset(const struct template_run *run, const struct function *function,
                       const struct value *arguments, struct value *value)
{
    struct interfaces *list = &value->list;
    const long offset = arguments[0].number;
    const long count = (long)list->count;

    (void)function;
    if (offset > count || offset < -count) {
        return errmsg_set(run->err, -1, "offset %ld exceeds the %ld addresses", offset, count);
    }
    const size_t skipped = (size_t)(offset < 0 ? count + offset : offset);

    list->count -= skipped;
    memmove(list->items, list->items + skipped, list->count * sizeof(list->items[0]));
    return 0;
}

static int call_join(const struct template_run *run, const struct function *function,
                     const struct value *arguments, struct value *value)
{
    return function->form == AS_FIRST
               ? join_list(run, arguments[0].text.data, "", 1, value)
               : join_list(run, arguments[0].text.data, arguments[1].text.data, SIZE_MAX, value);
}

static const struct function functions[] = {
    {"GetAllInterfaces", "", call_get, NULL, ANY, AS_LIST},
    {"GetDefaultInterfaces", "", call_get, "default", DEFAULT, AS_LIST},
    {"GetPrivateInterfaces", "", call_get, "default,type,size", PRIVATE, AS_LIST},
    {"GetPrivateIP", "", call_get, "default,type,size", PRIVATE, AS_FIRST},
    {"GetPrivateIPs", "", call_get, "type,size", PRIVATE, AS_ALL},
    {"GetPublicInterfaces", "", call_get, "default,type,size", PUBLIC, AS_LIST},
    {"GetPublicIP", "", call_get, "default,type,size", PUBLIC, AS_FIRST},
    {"GetPublicIPs", "", call_get, "type,size", PUBLIC, AS_ALL},
    {"GetInterfaceIP", "t", call_get, "type,size", ANY, AS_FIRST},
    {"GetInterfaceIPs", "t", call_get, "type,size", ANY, AS_ALL},
    {"include", "ttl", call_filter, NULL, ANY, AS_LIST},
    {"exclude", "ttl", call_filter, NULL, ANY, AS_LIST},
    {"sort", "tl", call_sort, NULL, ANY, AS_LIST},
    {"unique", "tl", call_unique, NULL, ANY, AS_LIST},
    {"math", "ttl", call_math, NULL, ANY, AS_LIST},
    {"limit", "nl", call_limit, NULL, ANY, AS_LIST},
    {"offset", "nl", call_offset, NULL, ANY, AS_LIST},
    {"attr", "tl", call_join, NULL, ANY, AS_FIRST},
    {"join", "ttl", call_join, NULL, ANY, AS_ALL},
};

/* Calls the function and stores its result in the empty `out`. A list argument is moved there. */
static int function_apply(const struct template_run *run, const struct function *function,
                          struct value *arguments, size_t count, struct value *out)
{
    char kinds[TEMPLATE_ARGUMENTS_MAX + 2] = "";

    for (size_t i = 0; i < count; i++) {
        kinds[i] = (char)arguments[i].kind;
    }
    if (strcmp(kinds, function->signature) != 0) {
        return errmsg_set(run->err, -1, "wrong number or type of arguments for %s", function->name);
    }
    if (count > 0 && arguments[count - 1].kind == VALUE_LIST) {
        *out = arguments[count - 1];
        arguments[count - 1] = (struct value){0};
    }
    return function->call(run, function, arguments, out);
}

/* --- syntax --- */

static int parse_pipeline(struct template_run *run, struct value *value);

static int fail_unexpected(const struct template_run *run)
{
    return *run->at == '\0' ? errmsg_set(run->err, -1, "{{ without }}")
                            : errmsg_set(run->err, -1, "unexpected text at \"%.30s\"", run->at);
}

/* Skips spaces, and returns whether the current command has no further arguments. */
static bool at_command_end(struct template_run *run)
{
    run->at += strspn(run->at, SPACES);
    return strchr("|)}", *run->at) != NULL || strncmp(run->at, "-}}", 3) == 0;
}

static int parse_string(struct template_run *run, struct value *out)
{
    static const char escaped[] = "\\\"ntr", meant[] = "\\\"\n\t\r";
    const char quote = *run->at++;

    for (; *run->at != quote; run->at++) {
        char c = *run->at;

        if (c == '\0') {
            return errmsg_set(run->err, -1, "unterminated string");
        }
        if (c == '\\' && quote == '"') {
            const char *escape = run->at[1] == '\0' ? NULL : strchr(escaped, *++run->at);

            if (escape == NULL) {
                return errmsg_set(run->err, -1, "invalid escape in a string; write \\\\ for \\");
            }
            c = meant[escape - escaped];
        }
        buffer_append_char(&out->text, c);
    }
    run->at++;
    return value_end_text(run, out);
}

/* Parses the name of a function. Returns NULL with an error if there is no such function. */
static const struct function *parse_name(struct template_run *run)
{
    struct slice name = {run->at, 0};

    for (; isalnum((unsigned char)*run->at); run->at++) {
        name.size++;
    }
    for (size_t i = 0; i < ARRAY_COUNT(functions); i++) {
        if (slice_equal(name, slice_from_text(functions[i].name))) {
            return &functions[i];
        }
    }
    if (slice_equal(name, SLICE_LITERAL("range"))) {
        (void)errmsg_set(run->err, -1,
                         "function \"range\" is not supported; to list addresses, end the pipeline "
                         "with | join \"address\" \" \"");
        return NULL;
    }
    (void)errmsg_set(run->err, -1, "function \"%.*s\" is not supported", (int)name.size, name.data);
    return NULL;
}

/* Parses an argument into the empty `out`. The recursion is limited by TEMPLATE_DEPTH_MAX. */
static int parse_operand(struct template_run *run, struct value *out)
{
    const unsigned char first = (unsigned char)*run->at;

    if (first == '"' || first == '`') {
        return parse_string(run, out);
    }
    if (first == '.') {
        run->at++;
        return value_set_all(run, out);
    }
    if (isalpha(first)) {
        const struct function *function = parse_name(run);

        return function == NULL ? -1 : function_apply(run, function, NULL, 0, out);
    }
    if (first != '(') {
        char *end;

        *out = (struct value){.kind = VALUE_NUMBER, .number = strtol(run->at, &end, 10)};
        if (end == run->at) {
            return fail_unexpected(run);
        }
        run->at = end;
        return 0;
    }
    if (++run->depth > TEMPLATE_DEPTH_MAX) {
        return errmsg_set(run->err, -1, "more than %d nested parentheses", TEMPLATE_DEPTH_MAX);
    }
    run->at++;
    if (parse_pipeline(run, out) != 0) {
        return -1;
    }
    if (*run->at != ')') {
        return fail_unexpected(run);
    }
    run->at++;
    run->depth--;
    return 0;
}

/* Parses and runs one command of a pipeline. `value` holds the result of the previous command, if
 * any, which is the last argument. It is replaced with the new result. */
static int parse_command(struct template_run *run, struct value *value)
{
    struct value arguments[TEMPLATE_ARGUMENTS_MAX + 1] = {{0}};
    size_t count = 0;

    if (at_command_end(run) || !isalpha((unsigned char)*run->at)) {
        return value->kind == VALUE_NONE ? parse_operand(run, value) : fail_unexpected(run);
    }
    const struct function *function = parse_name(run);
    int rc = function == NULL ? -1 : 0;

    while (rc == 0 && !at_command_end(run)) {
        rc = count < TEMPLATE_ARGUMENTS_MAX ? parse_operand(run, &arguments[count++])
                                            : fail_unexpected(run);
    }
    if (value->kind != VALUE_NONE) {
        arguments[count++] = *value;
        *value = (struct value){0};
    }
    if (rc == 0) {
        rc = function_apply(run, function, arguments, count, value);
    }
    for (size_t i = 0; i < count; i++) {
        value_deinit(&arguments[i]);
    }
    return rc;
}

/* Parses and runs commands that are separated by '|'. The caller frees `value`, even on failure. */
static int parse_pipeline(struct template_run *run, struct value *value)
{
    while (parse_command(run, value) == 0) {
        if (!at_command_end(run) || *run->at != '|') {
            return 0;
        }
        run->at++;
    }
    return -1;
}

/* Parses what follows an opening "{{", and appends its result. */
static int parse_action(struct template_run *run, struct buffer *out)
{
    struct value value = {0};
    int rc = 0;

    if (!at_command_end(run) && strncmp(run->at, "/*", 2) == 0) {
        const char *end = strstr(run->at + 2, "*/");

        run->at = end != NULL ? end + 2 : strchr(run->at, '\0');
    } else if ((rc = parse_pipeline(run, &value)) == 0 && value.kind == VALUE_TEXT) {
        buffer_append_text(out, value.text.data);
    }
    const bool printable = value.kind == VALUE_TEXT || value.kind == VALUE_NONE;

    value_deinit(&value);
    if (rc != 0) {
        return rc;
    }
    (void)at_command_end(run);
    if (strncmp(run->at, "-}}", 3) == 0) {
        run->at += 3 + strspn(run->at + 3, SPACES);
    } else if (strncmp(run->at, "}}", 2) == 0) {
        run->at += 2;
    } else {
        return fail_unexpected(run);
    }
    return printable ? 0 : errmsg_set(run->err, -1, "the pipeline must end with attr or join");
}

int template_expand(const char *text, const struct interfaces *all, bool is_local,
                    struct buffer *out, struct errmsg *err)
{
    struct template_run run = {.at = text, .all = all, .is_local = is_local, .err = err};
    const size_t start = out->size;

    if (strlen(text) > TEMPLATE_BYTES_MAX) {
        return errmsg_set(err, -1, "the template exceeds %d bytes", TEMPLATE_BYTES_MAX);
    }
    for (const char *open; (open = strstr(run.at, "{{")) != NULL;) {
        const bool trims = open[2] == '-' && strspn(open + 3, SPACES) > 0;
        size_t size = (size_t)(open - run.at);

        while (trims && size > 0 && strchr(SPACES, run.at[size - 1]) != NULL) {
            size--;
        }
        buffer_append(out, run.at, size);
        run.at = open + 2 + trims;
        if (parse_action(&run, out) != 0) {
            return -1;
        }
        if (out->size - start > TEMPLATE_RESULT_BYTES_MAX) {
            return errmsg_set(err, -1, "the result exceeds %d bytes", TEMPLATE_RESULT_BYTES_MAX);
        }
    }
    buffer_append_text(out, run.at);
    return out->failed ? errmsg_set(err, -1, "out of memory") : 0;
}
