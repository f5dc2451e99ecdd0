#ifndef SERVER_CONFIG_CONFIG_INTERNAL_H
#define SERVER_CONFIG_CONFIG_INTERNAL_H

/* Declarations shared within the config module: the key tables, the merged settings, and the steps
 * that turn arguments into a struct config. */

#include <jansson.h>
#include <stdbool.h>
#include <stddef.h>

#include "kv/util/errmsg.h"
#include "kv/util/slice.h"
#include "server/config/config.h"

enum {
    /* The maximum size of one configuration file. */
    CONFIG_FILE_BYTES_MAX = 16 * 1024 * 1024,
    CONFIG_PATH_BYTES_MAX = 256, /* maximum length of a key path such as "dns_config.soa.refresh" */
    /* maximum number of service definitions, and of check definitions */
    CONFIG_DEFINITIONS_MAX = 4096,
    CONFIG_PROBLEMS_BYTES_MAX = 64 * 1024, /* maximum size of the list of configuration errors */
    CONFIG_WATCHES_MAX = 256,              /* maximum number of watches; each runs as a process */
    CONFIG_NAME_BYTES_MAX = 127, /* maximum length of a node or datacenter name in gossip */
    /* Maximum length of the DNS domain. SOA records contain "hostmaster." plus the domain, and that
     * name must fit in RFC 1035's 253 bytes. */
    CONFIG_DOMAIN_BYTES_MAX = 242,
};

enum config_kind {
    CONFIG_BOOL,
    CONFIG_INT,
    CONFIG_NUMBER, /* a number that may have a fractional part */
    CONFIG_STRING,
    CONFIG_DURATION, /* a duration string in Go's syntax */
    CONFIG_STRINGS,  /* a list of strings, concatenated across sources */
    CONFIG_MAP,      /* a map of strings, merged across sources; the later value wins */
    CONFIG_SERVICE,  /* one service definition, or a list of them */
    CONFIG_SERVICES,
    CONFIG_CHECK,
    CONFIG_CHECKS,
    CONFIG_ANY, /* any value; its content is not validated here */
};

enum config_use {
    CONFIG_HONOURED,
    /* Proconsul accepts the key but ignores it. A warning is logged, unless the value disables the
     * key's feature. */
    CONFIG_IGNORED,
    /* Proconsul always behaves as if the key were true. Setting it to false logs a warning. */
    CONFIG_ALWAYS,
    CONFIG_REFUSED, /* Setting the key is an error, unless the value disables the key's feature. */
};

enum config_field_type {
    CONFIG_FIELD_BOOL,
    CONFIG_FIELD_U32,
    CONFIG_FIELD_U64,
    CONFIG_FIELD_I64,
    CONFIG_FIELD_TEXT, /* The string is borrowed from the settings, so it must not be reloadable. */
};

/* A member of struct config. */
struct config_field {
    /* For a duration, the end of the name selects the unit: "_ns", "_ms" or "_s". */
    const char *name;
    size_t offset;
    enum config_field_type type;
};

struct config_key {
    const char *path;
    enum config_kind kind;
    enum config_use use;
    /* for a key that Proconsul ignores or rejects: the reason, or what to use instead */
    const char *note;
    /* Whether daemon_reload applies a change. Otherwise it warns that a restart is needed. */
    bool reloads;

    /* The other columns describe a plain key: a boolean, integer, duration or string that is stored
     * as it is. For any other key, field.name is NULL. */
    struct config_field field;
    int64_t initial;          /* the default of a boolean, an integer or a duration */
    const char *initial_text; /* the default of a string; NULL stands for "" */
    /* An integer must be between `min` and `max`. A duration must be at least `min` and has no
     * maximum. The default need not be in that range, so that 0 can mean "not set". */
    int64_t min, max;
    /* the name in DebugConfig of /v1/agent/self, as "Name" or "Section.Name"; NULL to omit it */
    const char *reported;
};

/* The key tables, in the same order as in docs/reference/configuration.md. */
extern const struct config_key config_keys[];
extern const size_t config_key_count;
/* The keys inside a service definition and inside a check definition. */
extern const struct config_key config_service_keys[];
extern const size_t config_service_key_count;
extern const struct config_key config_check_keys[];
extern const size_t config_check_key_count;

/* Returns the key with this path, or NULL. As in Consul, case is ignored. */
const struct config_key *config_key_find(const struct config_key *keys, size_t count,
                                         const char *path);
/* Returns whether `path` is a section that contains other keys. */
bool config_key_is_section(const struct config_key *keys, size_t count, const char *path);
/* Returns the key whose path is most similar to `path`. Never returns NULL. */
const struct config_key *config_key_nearest(const struct config_key *keys, size_t count,
                                            const char *path);

enum config_format { CONFIG_BY_NAME, CONFIG_JSON, CONFIG_HCL };

/* The values merged from all sources, indexed by the paths in config_keys. */
struct config_settings {
    json_t *values; /* object that maps each path to its type-checked value */
    /* array of service definitions, with keys spelled as in config_service_keys */
    json_t *services;
    json_t *checks;
    json_t *watches;
    json_t *origins;        /* maps a path, or a name like "services.0", to "file:line:column" */
    struct buffer problems; /* one line per error found so far */
    struct buffer ignored;  /* keys that were set but have no effect, each preceded by a space */
    /* files skipped because their names end in neither .json nor .hcl, each preceded by a space */
    struct buffer skipped;
    json_t *generated; /* the result of config_scan_generated for `generated_dir`, or NULL */
    const char *generated_dir; /* borrowed from the flags */
    struct buffer warnings;    /* one line per harmless flaw, to be logged once the log is open */
    struct slice text;         /* the text of the file being read */
    bool hcl; /* whether that file is in the place of an HCL file, even if it is JSON */
    /* the member that is being read, whose position a message gives; both NULL for a flag */
    const json_t *object;
    const char *member;
    /* positions of the keys in `text`, from which hcl_position computes lines and columns for
     * messages */
    json_t *positions;
    json_t *assigned;          /* maps the paths that `text` has set so far to their values */
    bool incomplete;           /* set if a file could not be read */
    enum config_format format; /* -config-format, which overrides file extensions */
};

/* Initializes empty settings. Returns 0, or -1 when out of memory. */
int config_settings_init(struct config_settings *settings);
void config_settings_deinit(struct config_settings *settings);
/* Parses one file's text and merges it. The text is JSON unless `settings->format` or the extension
 * of `name` selects HCL. Empty text is accepted. Returns 0, or -1 if the text cannot be parsed.
 * Errors in individual keys are added to `settings->problems` instead. */
int config_settings_read(struct config_settings *settings, const char *name, struct slice text,
                         struct errmsg *err);
/* Merges one value as if it came from the file `name`. Takes ownership of `value`. */
int config_settings_set(struct config_settings *settings, const char *name,
                        const struct config_key *key, json_t *value, struct errmsg *err);

/* Makes the member `name` of `object` the one that is being read, and borrows both. */
void config_settings_enter(struct config_settings *settings, const json_t *object,
                           const char *name);
/* Records an error in the member of `source` that is being read. The caller then continues with the
 * next member. */
void config_settings_refuse(struct config_settings *settings, const char *source,
                            const struct errmsg *err);
/* Records a harmless flaw in the member of `source` that is being read. The message must not
 * contain a value that may be a secret. */
void config_settings_warn(struct config_settings *settings, const char *source, const char *format,
                          ...) __attribute__((format(printf, 3, 4)));
/* Returns whether `path` matches one of the shell patterns, whose list ends with NULL. */
bool config_path_matches(const char *path, const char *const *patterns);

/* Returns an owned copy of the value of `key` as its author meant it, or NULL if memory runs out.
 * Names and addresses lose the blanks around them, and so on (config_values.c). Flaws that remain
 * become warnings. The type is not checked. */
json_t *config_value_clean(struct config_settings *settings, const char *source,
                           const struct config_key *key, json_t *value);
/* Warns about each member of the map `headers`, which may be NULL, that is no header of HTTP. The
 * agent examines the headers of checks itself. */
void config_warn_headers(struct config_settings *settings, const char *source, json_t *headers);
/* Unwraps single-element lists, and returns a value borrowed from `value`. Consul does this
 * wherever it does not expect a list, because HCL blocks that are converted to JSON become
 * lists. */
json_t *config_unwrap(json_t *value);
/* Returns whether a value disables its feature: false, null, zero, a negative number (for ports),
 * an empty value or a zero duration. */
bool config_is_off(const struct config_key *key, const json_t *value);

/* Reports that `later` replaces `earlier` at `path` within one source. That is a problem if it
 * loses a setting of ACLs, TLS or encryption, and otherwise a warning. */
void config_repeat_report(struct config_settings *settings, const char *source, const char *path,
                          json_t *earlier, json_t *later);
/* Goes through the values that later ones have replaced in a file (hcl_options.replaced). Puts the
 * lists back that Consul would join, and reports each. */
void config_repeats_settle(struct config_settings *settings, const char *source, json_t *replaced);
/* Returns an owned list of the items of `first` and `second`, or NULL if memory runs out. Each is a
 * list, an object that counts as one item unless it is empty, or NULL. */
json_t *config_join(json_t *first, json_t *second);
/* Logs a warning for each service or check whose ID an earlier one has. */
void config_warn_repeated_ids(const struct config_settings *settings);

/* The parsed command-line flags. Values are grouped by whether they are merged before or after the
 * configuration files. */
struct config_flags {
    bool dev;
    enum config_format format;
    json_t *lists;    /* values of flags that hold lists, by key path; merged before the files */
    json_t *values;   /* values of all other flags, by key path; merged after the files */
    json_t *files;    /* array of the -config-file and -config-dir paths, in order */
    json_t *hcl;      /* array of the -hcl fragments */
    json_t *replaced; /* array of the key paths for which one flag overrides another */
};
/* Returns 0, or -1 with `err` set. The caller calls config_flags_deinit in both cases. */
int config_flags_parse(int argc, char **argv, struct config_flags *flags, struct errmsg *err);
void config_flags_deinit(struct config_flags *flags);
struct config_flag {
    const char *name; /* the name without the leading dash */
    /* The key in config_keys that this flag sets, or NULL for a flag without a key, such as
     * -config-file. */
    const char *path;
    const char *help;
};
extern const struct config_flag config_flag_table[];
extern const size_t config_flag_count;

/* Fills `config` from the settings, applying defaults and validation. Errors are added to
 * `settings->problems`. `config` borrows some values from `settings`, which the caller still
 * owns. */
void config_build(struct config_settings *settings, bool dev, struct config *config);
/* Validates only the log settings. If `opens` is set, it also calls log_open. */
void config_build_log(struct config_settings *settings, bool opens);

/* Returns whether `text` is an IPv4 or IPv6 address without a port. */
bool config_is_ip(const char *text);
bool config_is_any_ip(const char *text); /* true for a wildcard such as "0.0.0.0" or "::" */
/* Expands the address templates (template.h) in `text`, the value of the setting `key`. The result
 * is empty if they find no address. Returns a string that the caller frees, or NULL on failure. */
char *config_address_expand(const char *key, const char *text, struct errmsg *err);
/* Returns this machine's private IPv4 address, or its global (otherwise unique local) IPv6 address,
 * as a string that the caller frees. Like Consul, this function fails unless the machine has
 * exactly one such address. Returns NULL on failure. */
char *config_address_default(bool ipv6, struct errmsg *err);

#endif
