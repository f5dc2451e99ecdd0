#ifndef SERVER_BASE_METRICS_H
#define SERVER_BASE_METRICS_H

/* The metrics registry: counters, gauges and samples under Consul's names, kept per interval of ten
 * seconds as Consul's in-memory sink keeps them, and in total since the start for Prometheus. What
 * there is, and what it means, stands in metrics_table.h and in docs/reference/metrics.md.
 *
 * Counting takes no lock: metrics_count, metrics_gauge, metrics_sample and metrics_time are relaxed
 * atomics and may be called from any thread; an event may be counted in the interval after its own.
 * All else belongs to the loop. All functions accept a NULL registry and do nothing then. */

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "kv/buffer.h"

enum {
    METRICS_INTERVAL_MS = 10 * 1000, /* how long counters and samples are gathered */
    METRICS_MAX = 1024,              /* metrics of the table and those added at run time */
    METRICS_NAME_BYTES_MAX = 128,    /* of one metric's name */
    METRICS_FILTERS_MAX = 64,        /* entries of telemetry.prefix_filter */
};

enum metric_kind { METRIC_COUNTER, METRIC_GAUGE, METRIC_SAMPLE };

enum metric {
#define METRIC(number, kind, name, label, help) METRIC_##number,
#include "server/base/metrics_table.h"
#undef METRIC
    METRICS_FIXED /* how many there are */
};

struct metrics;

/* telemetry.*; texts are borrowed for the call. */
struct metrics_options {
    const char *prefix;   /* telemetry.metrics_prefix, "consul" */
    const char *node;     /* value of the label "node" */
    const char *hostname; /* stands before the names of gauges; NULL: nothing does */
    bool filter_default;  /* telemetry.filter_default: whether names that no filter matches are kept
                           */
    /* telemetry.prefix_filter: "+name" keeps, "-name" drops what begins so; the longest counts. */
    const char *const *filters;
    size_t filter_count;
};

/* `now_ms` is monotonic and begins the first interval. Returns 0 or -1 (no memory). */
int metrics_new(const struct metrics_options *options, uint64_t now_ms, struct metrics **out);
void metrics_free(struct metrics *metrics);

/* Adds a metric that the table does not have (one for each HTTP endpoint, say). `name` and `label`
 * are as in the table, and copied; `help` must stay. Returns its number for the functions below, or
 * -1 (METRICS_MAX, no memory, name too long), which they ignore. */
int metrics_add(struct metrics *metrics, enum metric_kind kind, const char *name, const char *label,
                const char *help);

/* --- counting: any thread --- */

void metrics_count(struct metrics *metrics, int metric, uint64_t by);
void metrics_gauge(struct metrics *metrics, int metric, double value);
/* This server does not know the value any more (it has stopped leading, say): the gauge is not
 * shown until it is set again. */
void metrics_gauge_end(struct metrics *metrics, int metric);
void metrics_sample(struct metrics *metrics, int metric, double value);
/* The same sample several times. */
void metrics_samples(struct metrics *metrics, int metric, double value, uint64_t count);
/* A sample in milliseconds, as Consul's timers. */
void metrics_time_ns(struct metrics *metrics, int metric, uint64_t ns);
/* A counter that another module keeps in total since the start: counts what came since the last
 * call. Loop only. */
void metrics_count_total(struct metrics *metrics, int metric, uint64_t total);

/* --- reading: loop --- */

/* Whether the interval's time is over. */
bool metrics_is_due(const struct metrics *metrics, uint64_t now_ms);
/* Closes the interval when its time is over; called by a timer. */
void metrics_turn(struct metrics *metrics, uint64_t now_ms, int64_t wall_s);

/* Consul's JSON of the last complete interval (the current one while it is the first). Gauges are
 * shown while their value is known, counters and samples when they occurred. */
void metrics_put_json(struct metrics *metrics, struct buffer *out);
/* The text format of Prometheus 0.0.4: totals since the start; samples are summaries in
 * milliseconds whose quantiles are of the last ten to twenty seconds. */
void metrics_put_prometheus(struct metrics *metrics, struct buffer *out);

/* The last complete interval as lines of statsd: a sample is its mean, with the rate that tells how
 * many there were. `tags` NULL: a label's value ends the name; else DogStatsD's form, with these
 * ("a:b,c:d", or "") and the label as tags. */
void metrics_put_statsd(struct metrics *metrics, const char *tags, struct buffer *out);

/* For tests: a counter's or sample's number of events since the start; a gauge's value, NAN while
 * it is not known. */
double metrics_value(struct metrics *metrics, int metric);

#endif
