/* The command line of the site simulator. It runs each seed in a child process. */

#include <ftw.h>
#include <getopt.h>
#include <inttypes.h>
#include <jansson.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kv/util/hash.h"
#include "tests/sim/site/site.h"

enum { RUN_CPU_S_MAX = 60, EXIT_USAGE = 2, LINE_BYTES = 1024, OPEN_DIRECTORIES_MAX = 16 };

static const char USAGE[] =
    "usage: site_sim [--seeds COUNT] [--first SEED] [--seed SEED] [-v] [--keep-going] [--summary]\n"
    "                [--fault NAME] [--check NAMES] [--skip NAMES] [--rule on|off]\n"
    "                [--probes] [--random-settings] [--acl] [--setup agents|balancer|files]\n"
    "                [--layout dedicated|combined]\n"
    "See docs/internals/testing.md.\n";

struct site site;

static uint64_t began;
/* hash of the times of all trace lines, for comparing runs */
static uint64_t digest = HASH_INITIAL;
static FILE *output;
static bool failed;
static const char *layout; /* the value of --layout, or NULL */

void trace(const char *format, ...)
{
    char line[LINE_BYTES];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    digest = hash_step(digest, now);
    if (site.verbose) {
        (void)fprintf(output, "%7" PRIu64 " %s\n", (now - began) / MS, line);
    }
}

void fail(const char *format, ...)
{
    char line[LINE_BYTES];
    va_list arguments;

    va_start(arguments, format);
    (void)vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    (void)fprintf(stderr, "seed %" PRIu64 " at %" PRIu64 " ms: %s\n", site.seed, (now - began) / MS,
                  line);
    failed = true;
    if (!site.summary) {
        exit(EXIT_FAILURE);
    }
}

static int run(const char *rule)
{
    struct rlimit files;
    uint64_t steps = 0;

    (void)setrlimit(RLIMIT_CPU, &(struct rlimit){RUN_CPU_S_MAX, RUN_CPU_S_MAX});
    /* Raise the limit on open files, because killed agents never close their real descriptors. */
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        files.rlim_cur = files.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
    /* Agents print their startup banners to stdout. Discard those, and write the simulator's output
     * to a duplicate of stdout. */
    output = fdopen(dup(STDOUT_FILENO), "w");
    if (output == NULL || freopen("/dev/null", "w", stdout) == NULL) {
        perror("site_sim: cannot redirect the standard output");
        return EXIT_USAGE;
    }
    (void)setvbuf(output, NULL, _IOLBF, 0);
    json_object_seed(1);
    began = now;
    kernel_seed(~site.seed);
    site.random = site.seed;
    site.rule =
        rule != NULL ? strcmp(rule, "on") == 0 : site.setup != SETUP_AGENTS || site.seed % 2 == 1;
    fault_prepare();
    site.combined = site.setup != SETUP_BALANCER && site.seed % 4 >= 2;
    if (layout != NULL) {
        site.combined = strcmp(layout, "combined") == 0;
    }
    /* This fault gives a server's host to another cluster, so no Patroni may remain there. */
    if (site.only_fault != NULL && strcmp(site.only_fault, "reuse") == 0) {
        site.combined = false;
    }
    /* The changes apply to client agents, and those of the fleet to hosts without Patroni. */
    if (site.changes || site.fleet || site.size != 0) {
        site.combined = false;
    }
    site.busy = random_from(&site.random, 0, 2) > 0;
    site.eager = random_from(&site.random, 0, 3) > 0;
    site.server_count = random_from(&site.random, 0, 5) > 0 ? 3 : 5;
    if (site.size != 0) {
        site.server_count = site.seed % 3 == 1 ? 3 : 5; /* A site of three may have spare hosts. */
    }
    trace("servers=%zu combined=%d rule=%d busy=%d eager=%d", site.server_count, site.combined,
          site.rule, site.busy, site.eager);
    nodes_create();
    check_start();
    (void)process_start(&hosts[site.node_count], scenario_main, NULL);
    for (; !site.finished; steps++) {
        check_step(kernel_step());
    }
    if (site.summary) {
        check_print_summary();
    }
    (void)fprintf(output,
                  "seed %" PRIu64 ": %" PRIu64 " s, %" PRIu64 " steps, digest %016" PRIx64 "\n",
                  site.seed, (now - began) / SECOND, steps, digest);
    return failed ? EXIT_FAILURE : EXIT_SUCCESS;
}

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *walk)
{
    (void)status;
    (void)type;
    (void)walk;
    return remove(path);
}

static bool run_in_child(const char *rule)
{
    char directory[] = "/dev/shm/proconsul-site-XXXXXX";
    int status = 0;

    site.directory = mkdtemp(directory);
    const pid_t child = site.directory == NULL ? -1 : fork();

    if (child == 0) {
        exit(run(rule));
    }
    if (child < 0 || waitpid(child, &status, 0) != child) {
        perror("site_sim: cannot start a run");
        exit(EXIT_USAGE);
    }
    (void)nftw(directory, remove_entry, OPEN_DIRECTORIES_MAX, FTW_DEPTH | FTW_PHYS);
    site.directory = NULL;
    if (WIFSIGNALED(status)) {
        (void)fprintf(stderr, "seed %" PRIu64 ": %s\n", site.seed, strsignal(WTERMSIG(status)));
    }
    return status == 0;
}

static bool parse_number(const char *text, uint64_t *out)
{
    char *end;

    *out = strtoull(text, &end, 10);
    return text[0] >= '0' && text[0] <= '9' && *end == '\0';
}

static bool parse_setup(const char *text)
{
    static const char *const names[SETUPS] = {"agents", "balancer", "files"};

    for (site.setup = 0; site.setup < SETUPS; site.setup++) {
        if (strcmp(text, names[site.setup]) == 0) {
            return true;
        }
    }
    return false;
}

int main(int argc, char **argv)
{
    static const struct option options[] = {{"seeds", required_argument, NULL, 'n'},
                                            {"first", required_argument, NULL, 's'},
                                            {"seed", required_argument, NULL, 's'},
                                            {"fault", required_argument, NULL, 'f'},
                                            {"check", required_argument, NULL, 'c'},
                                            {"skip", required_argument, NULL, 'x'},
                                            {"probes", no_argument, NULL, 'p'},
                                            {"random-settings", no_argument, NULL, 'm'},
                                            {"rule", required_argument, NULL, 'r'},
                                            {"keep-going", no_argument, NULL, 'k'},
                                            {"summary", no_argument, NULL, 'a'},
                                            {"acl", no_argument, NULL, 't'},
                                            {"setup", required_argument, NULL, 'u'},
                                            {"layout", required_argument, NULL, 'l'},
                                            {NULL, 0, NULL, 0}};
    uint64_t first = 1, count = 1, failures = 0;
    const char *rule = NULL;
    unsigned selected = 0;
    bool keep_going = false, valid = true;

    for (int option; valid && (option = getopt_long(argc, argv, "v", options, NULL)) != -1;) {
        if (option == 'n' || option == 's') {
            valid = parse_number(optarg, option == 'n' ? &count : &first);
        } else if (option == 'f') {
            valid = fault_exists(site.only_fault = optarg);
        } else if (option == 'c') {
            valid = check_parse(optarg, &selected);
        } else if (option == 'x') {
            valid = check_parse(optarg, &site.skipped_checks);
        } else if (option == 'u') {
            valid = parse_setup(optarg);
        } else if (option == 'l') {
            layout = optarg;
            valid = strcmp(layout, "dedicated") == 0 || strcmp(layout, "combined") == 0;
        } else if (option == 'r') {
            rule = optarg;
            valid = strcmp(rule, "on") == 0 || strcmp(rule, "off") == 0;
        } else {
            keep_going |= option == 'k' || option == 'a';
            site.summary |= option == 'a';
            site.verbose |= option == 'v';
            site.probes |= option == 'p';
            site.acl |= option == 't';
            site.random_settings |= option == 'm';
            valid = option != '?';
        }
    }
    if (!valid || optind < argc || count == 0) {
        (void)fputs(USAGE, stderr);
        return EXIT_USAGE;
    }
    site.skipped_checks |= selected == 0 ? 0 : ~selected;
    for (uint64_t i = 0; i < count && (keep_going || failures == 0); i++) {
        site.seed = first + i;
        if (!run_in_child(rule)) {
            failures++;
            (void)fprintf(stderr, "to replay it, use the same options with --seed %" PRIu64 " -v\n",
                          site.seed);
        }
    }
    return failures == 0 ? EXIT_SUCCESS : EXIT_FAILURE;
}
