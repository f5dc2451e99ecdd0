/* Implements the metrics registry and its JSON, Prometheus and statsd output. */

#include "server/base/metrics.h"

#include <assert.h>
#include <inttypes.h>
#include <math.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "kv/util/ascii.h"
#include "kv/util/macros.h"
#include "kv/util/units.h"
#include "server/base/json.h"
#include "server/base/usage.h"

enum {
    /* Quantiles are estimated from a histogram with four buckets for each power of two (octave), so
     * an estimate is at most 25% too high. */
    METRICS_BUCKETS_PER_OCTAVE = 4,
    /* Lower end of the histogram: all samples below 2^-14 ms (61 ns) share one bucket. */
    METRICS_OCTAVE_MIN = -14,
    /* Upper end of the histogram: all samples above 2^26 ms (18 hours) share one bucket. */
    METRICS_OCTAVE_MAX = 26,
    METRICS_BUCKETS = (METRICS_OCTAVE_MAX - METRICS_OCTAVE_MIN) * METRICS_BUCKETS_PER_OCTAVE + 2,
    METRICS_FULL_NAME_BYTES = 3 * METRICS_NAME_BYTES_MAX, /* a prefix, a host name and a name */
};

/* Aggregated statistics for the events of one or more intervals. */
struct metrics_sum {
    uint64_t count; /* number of events */
    double sum, squares, min, max;
};

/* One metric. Any thread may write the atomic fields, and only the event loop writes the others.
 * All updates use relaxed ordering. The count and the sum of one event may therefore land in
 * different intervals, which is harmless. */
struct metrics_entry {
    enum metric_kind kind;
    char *name;         /* owned */
    char *label;        /* owned; "name=value", or "" */
    char *second_label; /* owned; "name=value", or NULL */
    const char *help;
    bool enabled;    /* whether the metric is reported, which telemetry.prefix_filter decides */
    atomic_bool set; /* for a gauge, whether it has a value */
    _Atomic uint64_t count; /* number of events in the current interval */
    _Atomic double sum;     /* sum of the current interval's events, or the value of a gauge */
    _Atomic double squares;
    _Atomic double min, max; /* valid while count > 0 */
    /* METRICS_BUCKETS histogram buckets; NULL unless the kind is METRIC_SAMPLE */
    _Atomic uint32_t *buckets;
    uint32_t *buckets_last;
    struct buffer series;     /* as in metrics_set_series */
    struct metrics_sum last;  /* the last complete interval */
    struct metrics_sum total; /* the sum of all complete intervals */
    uint64_t seen;            /* the total most recently passed to metrics_count_total */
};

struct metrics {
    /* The registered metrics, indexed by their number. The first `count` pointers are set, and a
     * pointer never changes once it is set. */
    struct metrics_entry *entries[METRICS_MAX];
    atomic_int count;
    struct metrics_options options;
    uint64_t interval_end_ms;
    int64_t interval_start_s; /* start of the current interval, in Unix time */
    int64_t last_start_s;     /* start of the last complete interval, or 0 if there is none yet */
    double started_s;         /* creation time of the registry, in Unix time */
};

static const struct {
    enum metric_kind kind;
    const char *name, *label, *help;
} metrics_table[METRICS_FIXED] = {
#define METRIC(number, kind, name, label, help) {METRIC_##kind, name, label, help},
#include "server/base/metrics_table.h"
#undef METRIC
};

/* --- Creation and destruction --- */

/* Returns whether the metric passes the filters. As in Consul, the longest matching prefix
 * decides. */
static bool metrics_filter(const struct metrics *metrics, const char *name)
{
    char full[2 * METRICS_NAME_BYTES_MAX];
    bool enabled = metrics->options.filter_default;
    size_t longest = 0;

    (void)snprintf(full, sizeof(full), "%s.%s", metrics->options.prefix, name);
    for (size_t i = 0; i < metrics->options.filter_count; i++) {
        const char *rule = metrics->options.filters[i];
        const struct slice prefix = slice_from_text(rule + 1);

        assert(rule[0] == '+' || rule[0] == '-');
        if (slice_starts_with(slice_from_text(full), prefix) && prefix.size >= longest) {
            enabled = rule[0] == '+';
            longest = prefix.size;
        }
    }
    return enabled;
}

static void metrics_entry_free(struct metrics_entry *entry)
{
    if (entry != NULL) {
        free(entry->name);
        free(entry->label);
        free(entry->second_label);
        free(entry->buckets);
        free(entry->buckets_last);
        buffer_deinit(&entry->series);
        free(entry);
    }
}

/* Returns a copy of a metric's label. The special labels "node" and "datacenter" get this agent's
 * value. The caller frees the result. Returns NULL when out of memory. */
static char *metrics_label(const struct metrics *metrics, const char *label)
{
    const char *value;
    char *text = NULL;

    if (strcmp(label, "node") == 0) {
        value = metrics->options.node;
    } else if (strcmp(label, "datacenter") == 0) {
        value = metrics->options.datacenter;
    } else {
        return strdup(label);
    }
    return asprintf(&text, "%s=%s", label, value) < 0 ? NULL : text;
}

int metrics_add(struct metrics *metrics, enum metric_kind kind, const char *name, const char *label,
                const char *help)
{
    if (metrics == NULL || strlen(name) > METRICS_NAME_BYTES_MAX) {
        return -1;
    }
    const int number = atomic_load_explicit(&metrics->count, memory_order_relaxed);
    struct metrics_entry *entry = calloc(1, sizeof(*entry));

    if (entry == NULL || number == METRICS_MAX) {
        free(entry);
        return -1;
    }
    entry->kind = kind;
    entry->name = strdup(name);
    entry->label = metrics_label(metrics, label);
    entry->help = help;
    entry->enabled = metrics_filter(metrics, name);
    if (kind == METRIC_SAMPLE) {
        entry->buckets = calloc(METRICS_BUCKETS, sizeof(*entry->buckets));
        entry->buckets_last = calloc(METRICS_BUCKETS, sizeof(*entry->buckets_last));
    }
    if (entry->name == NULL || entry->label == NULL ||
        (kind == METRIC_SAMPLE && (entry->buckets == NULL || entry->buckets_last == NULL))) {
        metrics_entry_free(entry);
        return -1;
    }
    metrics->entries[number] = entry;
    atomic_store_explicit(&metrics->count, number + 1, memory_order_release);
    return number;
}

int metrics_add_label(struct metrics *metrics, int metric, const char *label)
{
    if (metric < 0) {
        return -1;
    }
    struct metrics_entry *entry = metrics->entries[metric];

    assert(entry->label[0] != '\0' && entry->second_label == NULL);
    entry->second_label = strdup(label);
    return entry->second_label != NULL ? metric : -1;
}

void metrics_set_filters(struct metrics *metrics, const char *const *filters, size_t count)
{
    if (metrics == NULL) {
        return;
    }
    metrics->options.filters = filters;
    metrics->options.filter_count = count;
    for (int i = 0; i < atomic_load(&metrics->count); i++) {
        metrics->entries[i]->enabled = metrics_filter(metrics, metrics->entries[i]->name);
    }
}

int metrics_new(const struct metrics_options *options, uint64_t now_ms, struct metrics **out)
{
    struct metrics *metrics = calloc(1, sizeof(*metrics));

    if (metrics == NULL) {
        return -1;
    }
    metrics->options = *options;
    metrics->interval_end_ms = now_ms + METRICS_INTERVAL_MS;
    metrics->interval_start_s = (int64_t)time(NULL);
    metrics->started_s = (double)metrics->interval_start_s;
    for (size_t i = 0; i < METRICS_FIXED; i++) {
        if (metrics_add(metrics, metrics_table[i].kind, metrics_table[i].name,
                        metrics_table[i].label, metrics_table[i].help) != (int)i) {
            metrics_free(metrics);
            return -1;
        }
    }
    *out = metrics;
    return 0;
}

void metrics_free(struct metrics *metrics)
{
    if (metrics == NULL) {
        return;
    }
    for (int i = 0; i < atomic_load(&metrics->count); i++) {
        metrics_entry_free(metrics->entries[i]);
    }
    free(metrics);
}

/* --- Recording --- */

static struct metrics_entry *metrics_entry(const struct metrics *metrics, int metric)
{
    if (metrics == NULL || metric < 0 ||
        metric >= atomic_load_explicit(&metrics->count, memory_order_acquire)) {
        return NULL;
    }
    return metrics->entries[metric];
}

static void metrics_add_double(_Atomic double *to, double value)
{
    double old = atomic_load_explicit(to, memory_order_relaxed);

    while (!atomic_compare_exchange_weak_explicit(to, &old, old + value, memory_order_relaxed,
                                                  memory_order_relaxed)) {
    }
}

/* Updates the entry's min and max with `value`. If `first` is set, this is the first event of an
 * interval, and both become `value`. */
static void metrics_widen(struct metrics_entry *entry, double value, bool first)
{
    double old = atomic_load_explicit(&entry->min, memory_order_relaxed);

    while ((first || value < old) &&
           !atomic_compare_exchange_weak_explicit(&entry->min, &old, value, memory_order_relaxed,
                                                  memory_order_relaxed)) {
    }
    old = atomic_load_explicit(&entry->max, memory_order_relaxed);
    while ((first || value > old) &&
           !atomic_compare_exchange_weak_explicit(&entry->max, &old, value, memory_order_relaxed,
                                                  memory_order_relaxed)) {
    }
}

static void metrics_event(struct metrics_entry *entry, double value, uint64_t count)
{
    const uint64_t before = atomic_fetch_add_explicit(&entry->count, count, memory_order_relaxed);

    metrics_add_double(&entry->sum, value * (double)count);
    metrics_add_double(&entry->squares, value * value * (double)count);
    metrics_widen(entry, value, before == 0);
}

void metrics_count(struct metrics *metrics, int metric, uint64_t by)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL) {
        assert(entry->kind == METRIC_COUNTER);
        metrics_event(entry, (double)by, 1);
    }
}

void metrics_gauge(struct metrics *metrics, int metric, double value)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL) {
        assert(entry->kind == METRIC_GAUGE);
        atomic_store_explicit(&entry->sum, value, memory_order_relaxed);
        atomic_store_explicit(&entry->set, true, memory_order_relaxed);
    }
}

void metrics_gauge_end(struct metrics *metrics, int metric)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL) {
        assert(entry->kind == METRIC_GAUGE);
        atomic_store_explicit(&entry->set, false, memory_order_relaxed);
    }
}

void metrics_set_series(struct metrics *metrics, int metric, struct buffer *series)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL && !series->failed) {
        buffer_deinit(&entry->series);
        entry->series = *series;
        *series = (struct buffer){0};
    }
    buffer_deinit(series);
}

/* Returns the histogram bucket for `value`. The first and last buckets collect values that are out
 * of range. */
static size_t metrics_bucket(double value)
{
    int exponent;

    if (!(value > 0)) {
        return 0;
    }
    if (isinf(value)) {
        return METRICS_BUCKETS - 1; /* frexp gives no exponent for infinity. */
    }
    const double fraction = frexp(value, &exponent); /* 0.5 <= fraction < 1 */
    const int octave = exponent - 1 - METRICS_OCTAVE_MIN;

    if (octave < 0) {
        return 0;
    }
    if (octave >= METRICS_OCTAVE_MAX - METRICS_OCTAVE_MIN) {
        return METRICS_BUCKETS - 1;
    }
    const int part = (int)((fraction - 0.5) * 2 * METRICS_BUCKETS_PER_OCTAVE);
    return 1 + (size_t)octave * METRICS_BUCKETS_PER_OCTAVE + (size_t)part;
}

/* Returns the upper bound of a bucket. */
static double metrics_bucket_value(size_t bucket)
{
    if (bucket == 0) {
        return ldexp(1, METRICS_OCTAVE_MIN);
    }
    const int octave = ((int)bucket - 1) / METRICS_BUCKETS_PER_OCTAVE;
    const int part = ((int)bucket - 1) % METRICS_BUCKETS_PER_OCTAVE;

    return ldexp(1 + (double)(part + 1) / METRICS_BUCKETS_PER_OCTAVE, octave + METRICS_OCTAVE_MIN);
}

void metrics_samples(struct metrics *metrics, int metric, double value, uint64_t count)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL && count > 0) {
        assert(entry->kind == METRIC_SAMPLE);
        metrics_event(entry, value, count);
        atomic_fetch_add_explicit(&entry->buckets[metrics_bucket(value)], (uint32_t)count,
                                  memory_order_relaxed);
    }
}

void metrics_sample(struct metrics *metrics, int metric, double value)
{
    metrics_samples(metrics, metric, value, 1);
}

void metrics_time_ns(struct metrics *metrics, int metric, uint64_t ns)
{
    metrics_sample(metrics, metric, (double)ns / NS_PER_MS);
}

void metrics_count_total(struct metrics *metrics, int metric, uint64_t total)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry != NULL && total > entry->seen) {
        metrics_count(metrics, metric, total - entry->seen);
        entry->seen = total;
    }
}

/* --- Intervals --- */

static void metrics_sum_add(struct metrics_sum *to, const struct metrics_sum *sum)
{
    /* An event of another thread can have its count in one interval and its value in the next. */
    to->sum += sum->sum;
    to->squares += sum->squares;
    if (sum->count == 0) {
        return;
    }
    to->min = to->count == 0 || sum->min < to->min ? sum->min : to->min;
    to->max = to->count == 0 || sum->max > to->max ? sum->max : to->max;
    to->count += sum->count;
}

static struct metrics_sum metrics_current(struct metrics_entry *entry)
{
    return (struct metrics_sum){
        .count = atomic_load_explicit(&entry->count, memory_order_relaxed),
        .sum = atomic_load_explicit(&entry->sum, memory_order_relaxed),
        .squares = atomic_load_explicit(&entry->squares, memory_order_relaxed),
        .min = atomic_load_explicit(&entry->min, memory_order_relaxed),
        .max = atomic_load_explicit(&entry->max, memory_order_relaxed),
    };
}

static void metrics_entry_rotate(struct metrics_entry *entry)
{
    if (entry->kind == METRIC_GAUGE) {
        return;
    }
    entry->last = (struct metrics_sum){
        .min = atomic_load_explicit(&entry->min, memory_order_relaxed),
        .max = atomic_load_explicit(&entry->max, memory_order_relaxed),
        .count = atomic_exchange_explicit(&entry->count, 0, memory_order_relaxed),
        .sum = atomic_exchange_explicit(&entry->sum, 0, memory_order_relaxed),
        .squares = atomic_exchange_explicit(&entry->squares, 0, memory_order_relaxed),
    };
    metrics_sum_add(&entry->total, &entry->last);
    for (size_t i = 0; entry->buckets != NULL && entry->total.count > 0 && i < METRICS_BUCKETS;
         i++) {
        entry->buckets_last[i] =
            atomic_exchange_explicit(&entry->buckets[i], 0, memory_order_relaxed);
    }
}

bool metrics_is_due(const struct metrics *metrics, uint64_t now_ms)
{
    return metrics != NULL && now_ms >= metrics->interval_end_ms;
}

void metrics_rotate(struct metrics *metrics, uint64_t now_ms, int64_t wall_s)
{
    if (!metrics_is_due(metrics, now_ms)) {
        return;
    }
    for (int i = 0; i < atomic_load(&metrics->count); i++) {
        metrics_entry_rotate(metrics->entries[i]);
    }
    metrics->last_start_s = metrics->interval_start_s;
    metrics->interval_start_s = wall_s;
    metrics->interval_end_ms = now_ms + METRICS_INTERVAL_MS;
}

/* --- Output --- */

static int metrics_compare(const void *left, const void *right)
{
    const struct metrics_entry *const *a = left;
    const struct metrics_entry *const *b = right;
    const int order = strcmp((*a)->name, (*b)->name);

    return order != 0 ? order : strcmp((*a)->label, (*b)->label);
}

/* Collects the metrics that pass the filters, sorted by name and label. Returns their number. */
static size_t metrics_sorted(struct metrics *metrics, struct metrics_entry *out[METRICS_MAX])
{
    size_t count = 0;

    for (int i = 0; i < atomic_load(&metrics->count); i++) {
        if (metrics->entries[i]->enabled) {
            out[count++] = metrics->entries[i];
        }
    }
    qsort(out, count, sizeof(struct metrics_entry *), metrics_compare);
    return count;
}

/* Returns the statistics to show in the JSON output. They are those of the last complete interval,
 * or of the current interval if none is complete yet. */
static struct metrics_sum metrics_shown(const struct metrics *metrics, struct metrics_entry *entry)
{
    return metrics->last_start_s == 0 ? metrics_current(entry) : entry->last;
}

/* Writes the name as it is reported, with the prefix. Only a gauge can include the host name. */
static void metrics_full_name(const struct metrics *metrics, const struct metrics_entry *entry,
                              bool with_host, char out[METRICS_FULL_NAME_BYTES])
{
    const struct metrics_options *options = &metrics->options;

    if (with_host && entry->kind == METRIC_GAUGE && options->hostname != NULL) {
        (void)snprintf(out, METRICS_FULL_NAME_BYTES, "%s.%s.%s", options->prefix, options->hostname,
                       entry->name);
    } else {
        (void)snprintf(out, METRICS_FULL_NAME_BYTES, "%s.%s", options->prefix, entry->name);
    }
}

/* A label, split into its parts. `value` is borrowed from the entry, like `name`. */
struct metrics_pair {
    struct slice name;
    const char *value;
};

/* Writes the entry's labels to `out`, and returns their number. */
static size_t metrics_pairs(const struct metrics_entry *entry, struct metrics_pair out[2])
{
    const char *const labels[] = {entry->label, entry->second_label};
    size_t count = 0;

    for (size_t i = 0; i < ARRAY_COUNT(labels) && labels[i] != NULL; i++) {
        const char *equals = strchr(labels[i], '=');

        if (equals != NULL) {
            out[count++] = (struct metrics_pair){
                slice_from(labels[i], (size_t)(equals - labels[i])), equals + 1};
        }
    }
    return count;
}

static void metrics_put_labels(const struct metrics_entry *entry, struct buffer *out)
{
    struct metrics_pair pairs[2];
    const size_t count = metrics_pairs(entry, pairs);

    json_member_open(out, "Labels", '{');
    for (size_t i = 0; i < count; i++) {
        json_member_named(out, pairs[i].name);
        json_put_string(out, slice_from_text(pairs[i].value));
    }
    buffer_append_text(out, "}}");
}

/* JSON cannot represent NaN or infinity, so they are written as 0. */
static void metrics_put_number(struct buffer *out, const char *name, double value)
{
    json_member(out, name);
    /* Most values are counts, and printf is slow. */
    if (value >= 0 && value <= UINT32_MAX && !(value > floor(value))) {
        json_put_u64(out, (uint64_t)value);
    } else {
        buffer_printf(out, "%.17g", isfinite(value) ? value : 0);
    }
}

static void metrics_put_sum(struct buffer *out, const struct metrics_sum *sum)
{
    const double count = (double)sum->count;
    const double mean = sum->sum / count;
    /* Like go-metrics, use the sample variance and not the population variance. */
    const double variance =
        sum->count < 2 ? 0 : (count * sum->squares - sum->sum * sum->sum) / (count * (count - 1));

    json_member_u64(out, "Count", sum->count);
    metrics_put_number(out, "Rate", sum->sum / (METRICS_INTERVAL_MS / 1000.0));
    metrics_put_number(out, "Sum", sum->sum);
    metrics_put_number(out, "Min", sum->min);
    metrics_put_number(out, "Max", sum->max);
    metrics_put_number(out, "Mean", mean);
    metrics_put_number(out, "Stddev", variance > 0 ? sqrt(variance) : 0);
}

static void metrics_put_kind(const struct metrics *metrics, struct metrics_entry *const *entries,
                             size_t count, enum metric_kind kind, struct buffer *out)
{
    for (size_t i = 0; i < count; i++) {
        struct metrics_entry *entry = entries[i];
        const struct metrics_sum sum = metrics_shown(metrics, entry);
        char name[METRICS_FULL_NAME_BYTES];

        if (entry->kind != kind ||
            (kind == METRIC_GAUGE ? !atomic_load_explicit(&entry->set, memory_order_relaxed)
                                  : sum.count == 0)) {
            continue;
        }
        metrics_full_name(metrics, entry, true, name);
        json_open(out, '{');
        json_member_text(out, "Name", name);
        if (kind == METRIC_GAUGE) {
            metrics_put_number(out, "Value", metrics_current(entry).sum);
        } else {
            metrics_put_sum(out, &sum);
        }
        metrics_put_labels(entry, out);
    }
}

static void metrics_put_statsd_line(const struct metrics *metrics, struct metrics_entry *entry,
                                    const char *tags, struct buffer *out)
{
    const bool gauge = entry->kind == METRIC_GAUGE;
    const double count = (double)entry->last.count;
    struct metrics_pair pairs[2];
    const size_t pair_count = metrics_pairs(entry, pairs);
    char name[METRICS_FULL_NAME_BYTES];

    metrics_full_name(metrics, entry, tags == NULL, name);
    buffer_append_text(out, name);
    for (size_t i = 0; tags == NULL && i < pair_count; i++) {
        buffer_printf(out, ".%s", pairs[i].value);
    }
    if (entry->kind == METRIC_SAMPLE) {
        buffer_printf(out, ":%f|ms|@%.9f", entry->last.sum / count, 1 / count);
    } else {
        buffer_printf(out, ":%f|%c", gauge ? metrics_current(entry).sum : entry->last.sum,
                      gauge ? 'g' : 'c');
    }
    if (tags != NULL && tags[0] != '\0') {
        buffer_printf(out, "|#%s", tags);
    }
    for (size_t i = 0; tags != NULL && i < pair_count; i++) {
        buffer_printf(out, "%s%.*s:%s", tags[0] != '\0' || i > 0 ? "," : "|#",
                      (int)pairs[i].name.size, pairs[i].name.data, pairs[i].value);
    }
    buffer_append_char(out, '\n');
}

void metrics_put_statsd(struct metrics *metrics, const char *tags, struct buffer *out)
{
    for (int i = 0; metrics != NULL && i < atomic_load(&metrics->count); i++) {
        struct metrics_entry *entry = metrics->entries[i];

        /* Without tags, this series would get the name of its twin that ends in the peer's ID. */
        if (tags == NULL &&
            slice_starts_with(slice_from_text(entry->label), SLICE_LITERAL("peer_id="))) {
            continue;
        }
        if (entry->enabled &&
            (entry->kind == METRIC_GAUGE ? atomic_load(&entry->set) : entry->last.count > 0)) {
            metrics_put_statsd_line(metrics, entry, tags, out);
        }
    }
}

void metrics_put_json(struct metrics *metrics, struct buffer *out)
{
    struct metrics_entry *entries[METRICS_MAX];
    const size_t count = metrics == NULL ? 0 : metrics_sorted(metrics, entries);
    char text[64] = "";
    struct tm when;

    if (metrics != NULL) {
        const time_t start = (time_t)(metrics->last_start_s == 0 ? metrics->interval_start_s
                                                                 : metrics->last_start_s);
        if (gmtime_r(&start, &when) == NULL ||
            strftime(text, sizeof(text), "%Y-%m-%d %H:%M:%S +0000 UTC", &when) == 0) {
            text[0] = '\0';
        }
    }
    json_open(out, '{');
    json_member_text(out, "Timestamp", text);
    json_member_open(out, "Gauges", '[');
    metrics_put_kind(metrics, entries, count, METRIC_GAUGE, out);
    buffer_append_char(out, ']');
    json_member_json(out, "Points", "[]");
    json_member_open(out, "Counters", '[');
    metrics_put_kind(metrics, entries, count, METRIC_COUNTER, out);
    buffer_append_char(out, ']');
    json_member_open(out, "Samples", '[');
    metrics_put_kind(metrics, entries, count, METRIC_SAMPLE, out);
    buffer_append_text(out, "]}");
}

/* Changes a name as Consul's Prometheus sink does, with an underscore for every character that is
 * not a letter or digit. */
static void metrics_flatten(char *name)
{
    for (; *name != '\0'; name++) {
        *name = ascii_is_letter(*name) || ascii_is_digit(*name) ? *name : '_';
    }
}

/* Estimates the `q` quantile of the samples in the previous and the current interval together.
 * Returns NAN if there are no samples. */
static double metrics_quantile(struct metrics_entry *entry, double q)
{
    uint64_t total = 0, seen = 0;

    for (size_t i = 0; i < METRICS_BUCKETS; i++) {
        total +=
            entry->buckets_last[i] + atomic_load_explicit(&entry->buckets[i], memory_order_relaxed);
    }
    for (size_t i = 0; i < METRICS_BUCKETS && total > 0; i++) {
        seen +=
            entry->buckets_last[i] + atomic_load_explicit(&entry->buckets[i], memory_order_relaxed);
        if ((double)seen >= q * (double)total) {
            return metrics_bucket_value(i);
        }
    }
    return NAN;
}

/* Appends the entry's labels as `name="value"`, with commas between them. */
static void metrics_put_pairs(struct buffer *out, const struct metrics_entry *entry)
{
    struct metrics_pair pairs[2];
    const size_t count = metrics_pairs(entry, pairs);

    for (size_t i = 0; i < count; i++) {
        buffer_append_text(out, i > 0 ? "," : "");
        buffer_append_slice(out, pairs[i].name);
        buffer_append_text(out, "=\"");
        for (const char *at = pairs[i].value; *at != '\0'; at++) {
            if (*at == '"' || *at == '\\') {
                buffer_append_char(out, '\\');
            }
            buffer_append_char(out, *at == '\n' ? ' ' : *at);
        }
        buffer_append_char(out, '"');
    }
}

/* Appends a Prometheus summary. `pair` is the text from metrics_put_pairs. */
static void metrics_put_summary(struct buffer *out, const char *name, const char *pair,
                                struct metrics_entry *entry, const struct metrics_sum *sum)
{
    static const double quantiles[] = {0.5, 0.9, 0.99};
    const char *comma = pair[0] == '\0' ? "" : ",";
    const char *open = pair[0] == '\0' ? "" : "{";
    const char *close = pair[0] == '\0' ? "" : "}";

    for (size_t i = 0; i < ARRAY_COUNT(quantiles); i++) {
        const double value = metrics_quantile(entry, quantiles[i]);

        buffer_printf(out, "%s{%s%squantile=\"%g\"} ", name, pair, comma, quantiles[i]);
        buffer_printf(out, isnan(value) ? "NaN\n" : "%.9g\n", value);
    }
    buffer_printf(out, "%s_sum%s%s%s %.17g\n", name, open, pair, close, sum->sum);
    buffer_printf(out, "%s_count%s%s%s %" PRIu64 "\n", name, open, pair, close, sum->count);
}

/* Appends one metric in Prometheus format. Metrics that differ only in their label share the HELP
 * and TYPE lines, so these are written only if `first` is set. */
static void metrics_put_exposed(const struct metrics *metrics, struct metrics_entry *entry,
                                bool first, struct buffer *out)
{
    static const char *const types[] = {
        [METRIC_COUNTER] = "counter", [METRIC_GAUGE] = "gauge", [METRIC_SAMPLE] = "summary"};
    struct metrics_sum sum = metrics_current(entry);
    char name[METRICS_FULL_NAME_BYTES];
    struct buffer pair = {0};

    metrics_full_name(metrics, entry, true, name);
    metrics_flatten(name);
    metrics_put_pairs(&pair, entry);
    buffer_append_char(&pair, '\0');
    out->failed = out->failed || pair.failed;
    if (!out->failed) {
        if (first) {
            buffer_printf(out, "# HELP %s %s\n# TYPE %s %s\n", name, entry->help, name,
                          types[entry->kind]);
        }
        if (entry->kind != METRIC_GAUGE) {
            metrics_sum_add(&sum, &entry->total);
        }
        if (entry->kind == METRIC_SAMPLE) {
            metrics_put_summary(out, name, pair.data, entry, &sum);
        } else if (entry->series.size > 0) {
            for (size_t at = 0; at < entry->series.size;
                 at += strlen(entry->series.data + at) + 1) {
                buffer_printf(out, "%s%s\n", name, entry->series.data + at);
            }
        } else if (pair.data[0] == '\0') {
            buffer_printf(out, "%s %.17g\n", name, sum.sum);
        } else {
            buffer_printf(out, "%s{%s} %.17g\n", name, pair.data, sum.sum);
        }
    }
    buffer_deinit(&pair);
}

/* Appends the standard process metrics of Prometheus client libraries. Their names have no
 * prefix. */
static void metrics_put_process(double started_s, struct buffer *out)
{
    struct usage usage;

    usage_read(&usage);
    const struct {
        const char *name, *type, *help;
        double value;
    } rows[] = {
        {"process_cpu_seconds_total", "counter", "CPU time used since startup, in seconds",
         usage.cpu_seconds},
        {"process_max_fds", "gauge", "Maximum number of open file descriptors", usage.max_fds},
        {"process_open_fds", "gauge", "Open file descriptors", usage.open_fds},
        {"process_resident_memory_bytes", "gauge", "Resident memory, in bytes",
         usage.resident_bytes},
        {"process_start_time_seconds", "gauge", "Start time of the process, in Unix time",
         started_s},
        {"process_virtual_memory_bytes", "gauge", "Virtual memory, in bytes", usage.virtual_bytes},
        {"process_virtual_memory_max_bytes", "gauge", "Maximum virtual memory, in bytes",
         usage.virtual_bytes_max},
    };

    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        buffer_printf(out, "# HELP %s %s\n# TYPE %s %s\n%s %.17g\n", rows[i].name, rows[i].help,
                      rows[i].name, rows[i].type, rows[i].name, rows[i].value);
    }
}

void metrics_put_prometheus(struct metrics *metrics, struct buffer *out)
{
    struct metrics_entry *entries[METRICS_MAX];
    const size_t count = metrics == NULL ? 0 : metrics_sorted(metrics, entries);
    const char *name = "";

    for (size_t i = 0; i < count; i++) {
        if (entries[i]->kind != METRIC_GAUGE || entries[i]->series.size > 0 ||
            atomic_load_explicit(&entries[i]->set, memory_order_relaxed)) {
            metrics_put_exposed(metrics, entries[i], strcmp(entries[i]->name, name) != 0, out);
            name = entries[i]->name;
        }
    }
    if (metrics != NULL) {
        metrics_put_process(metrics->started_s, out);
    }
}

void metrics_relabel(struct metrics *metrics, int metric, const char *label)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);
    char *copy = entry == NULL ? NULL : metrics_label(metrics, label);

    if (copy != NULL) {
        free(entry->label);
        entry->label = copy;
        metrics_gauge_end(metrics, metric);
    }
}

double metrics_value(struct metrics *metrics, int metric)
{
    struct metrics_entry *entry = metrics_entry(metrics, metric);

    if (entry == NULL) {
        return 0;
    }
    if (entry->kind == METRIC_GAUGE) {
        return atomic_load(&entry->set) ? metrics_current(entry).sum : NAN;
    }
    return (double)(metrics_current(entry).count + entry->total.count);
}
