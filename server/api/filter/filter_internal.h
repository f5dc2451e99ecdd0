#ifndef SERVER_API_FILTER_FILTER_INTERNAL_H
#define SERVER_API_FILTER_FILTER_INTERNAL_H

/* Declarations shared by the filter's files. filter_selectors.c lists the selectable fields,
 * filter_lexer.c reads tokens, filter_parser.c builds a program from them, and filter_evaluate.c
 * runs that program. */

#include <stddef.h>
#include <stdint.h>

#include "server/api/filter/filter.h"
#include "server/base/regex/regex.h"

enum filter_type {
    TYPE_STRING,
    TYPE_INT,
    TYPE_BOOL,
    TYPE_STRINGS,
    TYPE_MAP,    /* map of strings, or of structs if `fields` is set */
    TYPE_STRUCT, /* struct described by `fields` */
    TYPE_LIST,   /* list of structs described by `fields` */
    /* The next two occur only in tables. An entry of such a type stands for all fields of the
     * catalog record in `source` (kv/catalog/catalog_fields.h). */
    TYPE_RECORD,          /* the fields under their names */
    TYPE_INSTANCE_RECORD, /* the fields under their instance names */
};

/* Where the value of a field is kept. */
enum filter_source {
    SOURCE_JSON,     /* in the enclosing JSON object, under the field's name */
    SOURCE_NESTED,   /* nowhere, because the field only groups other fields */
    SOURCE_UNSET,    /* nowhere, because only a feature that Proconsul lacks would set it */
    SOURCE_NODE,     /* at `offset` in struct catalog_node */
    SOURCE_SERVICE,  /* at `offset` in struct catalog_service */
    SOURCE_CHECK,    /* at `offset` in struct catalog_check */
    SOURCE_SCHEDULE, /* at `offset` in the check's struct check_schedule */
    SOURCE_CHECKS,   /* the record's list of checks */
    SOURCE_PATRONI,  /* at `offset` in struct filter_patroni */
    /* in the JSON of a Patroni cluster or in the service's `extra`, under the field's name without
     * "Service" */
    SOURCE_EXTRA,
    SOURCE_ENTRY, /* string number `offset` after the key of the enclosing map entry */
};

struct filter_field {
    const char *name; /* NULL in the last entry of a table */
    enum filter_type type;
    enum filter_source source;
    size_t offset;
    const struct filter_field *fields;
};

/* Returns the static table of selectable fields for a kind of object. */
const struct filter_field *filter_fields(enum filter_kind kind);
/* Copies the field called `name` from a table to `out`. Returns false if there is none. */
bool filter_field_find(const struct filter_field *fields, struct slice name,
                       struct filter_field *out);

/* --- programs --- */

enum filter_comparison {
    OPERATOR_EQUAL,
    OPERATOR_NOT_EQUAL,
    OPERATOR_IN,
    OPERATOR_NOT_IN,
    OPERATOR_EMPTY,
    OPERATOR_NOT_EMPTY,
    OPERATOR_MATCHES,
    OPERATOR_NOT_MATCHES,
};

/* A selector: the dotted path to a field, such as Service.Meta.role. The slices point into the
 * filter's `text`. */
struct filter_selector {
    /* Number of components in the path. Only the first FILTER_COMPONENTS_MAX are stored in
     * `components`, but `text` has all of them. */
    size_t count;
    struct slice components[FILTER_COMPONENTS_MAX];
    struct slice text; /* the components joined with dots */
};

/* One comparison in a filter expression. */
struct filter_match {
    enum filter_comparison comparison;
    enum filter_type type;
    /* The field that each component of the selector names. For a map key, its name is NULL. */
    struct filter_field path[FILTER_COMPONENTS_MAX];
    struct filter_selector selector;
    struct slice value;
    int64_t number;
    bool flag;
    struct regex *regex;
};

enum filter_step { STEP_MATCH, STEP_NOT, STEP_AND, STEP_OR, STEP_OPEN };

struct filter {
    const struct filter_field *fields;
    struct filter_match *matches;
    size_t match_count;
    /* The expression as enum filter_step values in reverse Polish notation. Each STEP_MATCH
     * evaluates the next entry of `matches`. */
    uint8_t *program;
    size_t program_count;
    char *text; /* storage for the unquoted selectors and values */
    size_t text_bytes;
    size_t regex_steps; /* total size of all compiled regular expressions */
    uint64_t work;
    const char *failure; /* see filter_failure */
};

/* Upper bound on the length of a filter's program, derived from the other filter limits. */
enum { PROGRAM_STEPS_MAX = FILTER_MATCHES_MAX * 2 + FILTER_BYTES_MAX / 4 };

/* --- filter_lexer.c --- */

/* The parser's state. `in` is borrowed, and selectors and values are copied into the filter's
 * `text`. */
struct parser {
    struct filter *filter;
    struct slice in;
    size_t at;
    bool failed;
    struct errmsg *err;
    uint8_t stack[FILTER_DEPTH_MAX];
    size_t depth;
};

#define FILTER_NO_MATCH "no match found"

/* Records an error at byte offset `at`, unless an error has already been recorded. */
void filter_parse_fail(struct parser *parser, size_t at, const char *text);
/* Records an error that quotes a selector instead of giving a position. */
void filter_parse_fail_selector(struct parser *parser, const char *before, struct slice selector,
                                const char *after);
/* Returns the byte `ahead` positions after the current one, or NUL past the end. */
char filter_parse_peek(const struct parser *parser, size_t ahead);
/* Skips whitespace and returns the number of bytes skipped. */
size_t filter_parse_blanks(struct parser *parser);
/* Consumes `text` if it comes next, and returns whether it did. */
bool filter_parse_text(struct parser *parser, const char *text);
/* Consumes a space-separated sequence of words, each preceded by whitespace. If `closed` is set,
 * whitespace must also follow the last word. Returns false and consumes nothing if the input does
 * not match. */
bool filter_parse_words(struct parser *parser, const char *words, bool closed);
/* Parses a selector such as name, name.name or name["key"].name. Returns false if there is none or
 * it is malformed. */
bool filter_parse_selector(struct parser *parser, struct filter_selector *selector);
/* Parses a quoted or bare value. Returns false and records an error if there is none. */
bool filter_parse_value(struct parser *parser, struct slice *value);

#endif
