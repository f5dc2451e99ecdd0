/* Stores and reports the plain keys, as their rows in config_keys.c describe them. */

#include <assert.h>
#include <string.h>

#include "kv/util/units.h"
#include "server/config/config_builder.h"

/* Returns the number of nanoseconds in one unit of a member that holds a duration. */
static int64_t field_unit_ns(const struct config_field *field)
{
    const char *unit = strrchr(field->name, '_');

    assert(unit != NULL);
    if (strcmp(unit, "_s") == 0) {
        return NS_PER_S;
    }
    if (strcmp(unit, "_ms") == 0) {
        return NS_PER_MS;
    }
    assert(strcmp(unit, "_ns") == 0);
    return 1;
}

static void field_set_number(struct config *config, const struct config_field *field, int64_t value)
{
    void *member = (char *)config + field->offset;

    switch (field->type) {
    case CONFIG_FIELD_BOOL:
        *(bool *)member = value != 0;
        break;
    case CONFIG_FIELD_U32:
        assert(value >= 0 && value <= UINT32_MAX);
        *(uint32_t *)member = (uint32_t)value;
        break;
    case CONFIG_FIELD_U64:
        assert(value >= 0);
        *(uint64_t *)member = (uint64_t)value;
        break;
    case CONFIG_FIELD_I64:
        *(int64_t *)member = value;
        break;
    case CONFIG_FIELD_TEXT:
        assert(false); /* Only a string key can have a string member. */
    }
}

static int64_t field_get_number(const struct config *config, const struct config_field *field)
{
    const void *member = (const char *)config + field->offset;

    switch (field->type) {
    case CONFIG_FIELD_BOOL:
        return *(const bool *)member;
    case CONFIG_FIELD_U32:
        return *(const uint32_t *)member;
    case CONFIG_FIELD_U64:
        return (int64_t)(*(const uint64_t *)member);
    case CONFIG_FIELD_I64:
        return *(const int64_t *)member;
    case CONFIG_FIELD_TEXT:
        assert(false); /* Only a string key can have a string member. */
    }
    return 0;
}

/* Returns a duration key's value in the unit of its member. */
static int64_t build_duration(struct config_builder *builder, const struct config_key *key)
{
    const int64_t unit_ns = field_unit_ns(&key->field);
    const int64_t ns = builder_duration(builder, key->path, key->initial);

    if (ns < key->min && ns != key->initial) {
        char min[64];

        duration_format(key->min, min, sizeof(min));
        builder_fail(builder, "%s must be at least %s", key->path, min);
    }
    /* Milliseconds and seconds have the same cap as in builder_ms, so that they fit 32 bits. */
    const int64_t cap_ns = unit_ns == 1 ? INT64_MAX : UINT32_MAX * NS_PER_MS;

    return (ns < cap_ns ? ns : cap_ns) / unit_ns;
}

static void build_field(struct config_builder *builder, const struct config_key *key)
{
    struct config *config = builder->config;
    const struct config_field *field = &key->field;

    if (key->kind == CONFIG_BOOL) {
        field_set_number(config, field, builder_bool(builder, key->path, key->initial != 0));
    } else if (key->kind == CONFIG_INT) {
        field_set_number(config, field,
                         builder_int(builder, key->path, key->initial, key->min, key->max));
    } else if (key->kind == CONFIG_DURATION) {
        field_set_number(config, field, build_duration(builder, key));
    } else {
        const char **member = (void *)((char *)config + field->offset);

        assert(key->kind == CONFIG_STRING);
        assert(field->type == CONFIG_FIELD_TEXT);
        *member =
            builder_text(builder, key->path, key->initial_text != NULL ? key->initial_text : "");
    }
}

void config_build_fields(struct config_settings *settings, struct config *config)
{
    struct config_builder builder = {.settings = settings, .config = config};

    for (size_t i = 0; i < config_key_count; i++) {
        if (config_keys[i].field.name != NULL) {
            build_field(&builder, &config_keys[i]);
        }
    }
}

/* Returns an owned JSON value for a plain key, or NULL if memory runs out. */
static json_t *report_value(const struct config *config, const struct config_key *key)
{
    if (key->kind == CONFIG_STRING) {
        const char *const *member = (const void *)((const char *)config + key->field.offset);

        return json_string(*member);
    }
    const int64_t number = field_get_number(config, &key->field);

    if (key->kind == CONFIG_DURATION) {
        char text[64];

        duration_format(number * field_unit_ns(&key->field), text, sizeof(text));
        return json_string(text);
    }
    return key->kind == CONFIG_BOOL ? json_boolean(number) : json_integer(number);
}

int config_report(const struct config *config, json_t *debug)
{
    for (const struct config_key *key = config_keys; key < config_keys + config_key_count; key++) {
        const char *name = key->reported;
        json_t *section = debug;

        if (name == NULL) {
            continue;
        }
        const char *dot = strchr(name, '.');

        if (dot != NULL) {
            section = json_object_getn(debug, name, (size_t)(dot - name));
            name = dot + 1;
        }
        if (json_object_set_new(section, name, report_value(config, key)) != 0) {
            return -1;
        }
    }
    return 0;
}
