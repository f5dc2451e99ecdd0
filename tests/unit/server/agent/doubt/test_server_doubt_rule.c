/* Tests the decisions of an agent that asks Patroni (rule E in docs/internals/primary-name.md). */

#include "server/agent/doubt/doubt_rule.h"
#include "tests/unit/support/unit.h"

/* A scene has the members A and B. The third instance is a copy of A's on another node. */
enum { A, B, COPY, INSTANCES, MEMBERS = COPY };
enum lock { LOCK_A = A, LOCK_B = B, LOCK_UNTIED, LOCK_FREE, LOCKS };

struct scene {
    struct doubt_instance instances[INSTANCES];
    struct doubt_cluster cluster;
    enum lock lock;
    bool unheard;
    uint64_t timeline;      /* the highest in the holder's key and in the responses */
    enum patroni_role role; /* that of the lookup */
};

/* Takes the next digit of `*number` in the given base. */
static unsigned take(uint64_t *number, unsigned base)
{
    const unsigned digit = (unsigned)(*number % base);

    *number /= base;
    return digit;
}

/* Builds the scene with this number. Returns false if the number is beyond the last. */
static bool scene_make(uint64_t number, struct scene *scene)
{
    scene->timeline = 0;
    scene->lock = (enum lock)take(&number, LOCKS);
    scene->unheard = take(&number, 2) != 0 && scene->lock <= LOCK_B;
    scene->role = take(&number, 2) != 0 ? PATRONI_ROLE_PRIMARY : PATRONI_ROLE_STANDBY_LEADER;
    scene->cluster = (struct doubt_cluster){.instances = scene->instances, .count = INSTANCES};
    scene->cluster.in_contact = take(&number, 2) != 0;
    const uint64_t key_timeline = 2 * take(&number, 2);

    for (unsigned i = 0; i < MEMBERS; i++) {
        struct doubt_instance *instance = &scene->instances[i];

        *instance = (struct doubt_instance){.member = i};
        instance->report.role = (enum patroni_role)take(&number, 4);
        instance->report.has_lock = take(&number, 2) != 0;
        instance->report.running = take(&number, 2) != 0;
        instance->report.paused = take(&number, 2) != 0;
        instance->report.timeline = take(&number, 3);
        instance->facts = TIE_LIVE | (scene->lock != LOCK_FREE ? TIE_LOCKED : 0);
        if (scene->lock == (enum lock)i) {
            instance->facts |= TIE_HOLDER | (scene->unheard ? TIE_UNHEARD : 0);
            instance->key_timeline = key_timeline;
        }
        if (instance->key_timeline > scene->timeline) {
            scene->timeline = instance->key_timeline;
        }
        if (instance->report.timeline > scene->timeline) {
            scene->timeline = instance->report.timeline;
        }
    }
    scene->instances[COPY] = scene->instances[A];
    scene->instances[take(&number, INSTANCES)].facts |= TIE_BLOCKED;
    return number == 0;
}

static bool scene_claims(const struct scene *scene, size_t member, enum patroni_role role)
{
    const struct patroni_leadership *report = &scene->instances[member].report;

    return report->role == role && report->running && report->timeline == scene->timeline;
}

/* The conditions of the manual, for two members. */
static bool scene_chooses(const struct scene *scene, size_t member, enum patroni_role role)
{
    const struct patroni_leadership *report = &scene->instances[member].report;
    const bool lock_allows =
        !scene->cluster.in_contact || scene->lock == LOCK_FREE || scene->lock == (enum lock)member;

    return scene_claims(scene, member, role) && !scene_claims(scene, 1 - member, role) &&
           report->has_lock && !report->paused && lock_allows;
}

static bool scene_supersedes(const struct scene *scene, size_t member)
{
    const struct patroni_leadership *report = &scene->instances[member].report;

    if (report->has_lock && (scene_claims(scene, member, PATRONI_ROLE_PRIMARY) ||
                             scene_claims(scene, member, PATRONI_ROLE_STANDBY_LEADER))) {
        return false;
    }
    if (scene_chooses(scene, 1 - member, PATRONI_ROLE_PRIMARY) ||
        scene_chooses(scene, 1 - member, PATRONI_ROLE_STANDBY_LEADER)) {
        return true;
    }
    return scene->lock != LOCK_FREE && scene->lock != (enum lock)member && report->timeline > 0 &&
           report->timeline < scene->timeline;
}

static enum doubt_decision scene_expects(const struct scene *scene, size_t index)
{
    const struct doubt_instance *instance = &scene->instances[index];

    if (scene->cluster.in_contact && scene->lock != LOCK_FREE && !scene->unheard) {
        return DOUBT_UNCHANGED;
    }
    if (scene_chooses(scene, instance->member, scene->role)) {
        return (instance->facts & TIE_BLOCKED) != 0 ? DOUBT_UNCHANGED : DOUBT_NAMED;
    }
    if (scene_chooses(scene, 1 - instance->member, scene->role) ||
        scene_supersedes(scene, instance->member) ||
        instance->report.role == PATRONI_ROLE_REPLICA) {
        return DOUBT_OMITTED;
    }
    return DOUBT_UNCHANGED;
}

static void every_combination_follows_the_rule(void **state)
{
    uint64_t counts[DOUBT_NAMED + 1] = {0};
    enum doubt_decision decisions[INSTANCES];
    struct scene scene;

    (void)state;
    for (uint64_t number = 0; scene_make(number, &scene); number++) {
        doubt_remember(&scene.cluster);
        doubt_decide(&scene.cluster, scene.role, decisions);
        for (size_t i = 0; i < INSTANCES; i++) {
            const size_t member = scene.instances[i].member;
            const bool overrules_lock = scene.cluster.in_contact && scene.lock != LOCK_FREE &&
                                        scene.lock != (enum lock)member;
            const bool alone = decisions[1 - member] == DOUBT_OMITTED;

            if (decisions[i] != scene_expects(&scene, i) ||
                (decisions[i] == DOUBT_NAMED && (overrules_lock || !alone))) {
                fail_msg("scene %llu, instance %zu: %d", (unsigned long long)number, i,
                         decisions[i]);
            }
            counts[decisions[i]]++;
        }
    }
    assert_true(counts[DOUBT_UNCHANGED] > 0 && counts[DOUBT_OMITTED] > 0 &&
                counts[DOUBT_NAMED] > 0);
}

/* One step in the story of three members. Each text has one word for each member. */
struct step {
    const char *story; /* Begins a story, in which the agent remembers nothing. */
    bool in_contact;
    /* "h2": holds the lock, with timeline 2 in its key. "u2": the same, and its agent is silent.
     * "m": has a member key. "-": has none. "l": has one, and is listed as the primary. "L": is
     * listed without one. "o": has one, and a member without an instance holds the lock. */
    const char *keys;
    /* "p2": the primary on timeline 2, with status 200. "z2": the same in a pause. "n2": the same
     * with status 503. "r2": a replica. "-": no response. "s": none for DOUBT_SILENCE_MS. */
    const char *responses;
    const char *expected; /* One character each. '+': named. 'x': omitted. '.': unchanged. */
};
enum { STORY_MEMBERS = 3 };

/* Returns the first letter of the next word, and sets `*timeline` to the number after it. */
static char take_word(const char **text, uint64_t *timeline)
{
    const char letter = **text;

    *timeline = 0;
    for ((*text)++; **text >= '0' && **text <= '9'; (*text)++) {
        *timeline = *timeline * 10 + (uint64_t)(**text - '0');
    }
    *text += strspn(*text, " ");
    return letter;
}

/* Replaces everything but the instances' memory. */
static void step_apply(struct step step, struct doubt_instance *instances)
{
    const bool locked = strpbrk(step.keys, "hu") != NULL;

    for (size_t i = 0; i < STORY_MEMBERS; i++) {
        struct doubt_instance *instance = &instances[i];
        struct patroni_leadership *report = &instance->report;

        *instance = (struct doubt_instance){.member = i, .memory = instance->memory};
        const char key = take_word(&step.keys, &instance->key_timeline);
        const char response = take_word(&step.responses, &report->timeline);

        instance->facts |= locked ? TIE_LOCKED : 0;
        instance->facts |= key != '-' && key != 'L' ? TIE_LIVE : 0;
        instance->facts |= key == 'o' ? TIE_OTHER_HOLDER : 0;
        instance->facts |= key == 'h' || key == 'u' ? TIE_HOLDER : 0;
        instance->facts |= key == 'u' ? TIE_UNHEARD : 0;
        instance->listed = key == 'h' || key == 'l' || key == 'L';
        instance->silent = response == 's';
        instance->responded = response != '-' && response != 's';
        if (instance->responded) {
            report->role = response == 'r' ? PATRONI_ROLE_REPLICA : PATRONI_ROLE_PRIMARY;
            report->running = true;
            report->has_lock = response == 'p' || response == 'z';
            report->paused = response == 'z';
        }
    }
}

static const struct step stories[] = {
    {"a copy at a dead member's address", false, "h1 m -", "p1 r1 p2", "+xx"},
    {NULL, false, "h1 m -", "- - p2", ".xx"},

    {"a copy, and the holder is silent", false, "h1 m -", "- - p2", "..."},
    {NULL, false, "h1 m -", "- p2 p9", "x+x"},

    {"a copy while the lock is free", true, "h1 m -", "- - -", "..."},
    {NULL, true, "- m -", "p1 - p2", "+xx"},

    {"a member returns after the lock has expired", true, "h1 m -", "- - -", "..."},
    {NULL, true, "- m m", "- - p2", "..."},
    {NULL, true, "- m u2", "- - p2", "xx+"},

    {"all keys expire together", true, "h1 m m", "- - -", "..."},
    {NULL, true, "- - -", "- p2 -", "x+x"},

    {"the agent has never seen a holder", true, "m m -", "- p2 p3", "x+x"},

    {"a former primary resumes", false, "m h2 m", "p1 - -", "x.."},
    {NULL, false, "m h2 m", "- - -", "x.."},

    {"a free lock resets nothing", true, "- h2 m", "- - -", "..."},
    {NULL, true, "- - m", "p1 - p1", "x.x"},

    {"a superseded primary stays omitted", false, "h1 m m", "- p2 -", "x+x"},
    {NULL, false, "h1 m m", "- z2 -", "x.x"},
    {NULL, false, "h1 m m", "- - -", "x.x"},
    {NULL, false, "h1 m m", "p1 - -", "x.x"},
    {NULL, true, "- - m", "p1 - -", "x.x"},
    {NULL, true, "- - m", "n3 - -", "x.x"},
    {NULL, true, "- - m", "p3 - -", "+xx"},
    {NULL, true, "- - m", "- - -", ".xx"},

    {"the servers' report ends that", false, "h4 m m", "- p5 -", "x+x"},
    {NULL, true, "u1 m m", "- - -", "..."},
    {NULL, true, "u1 m m", "p1 - -", "+xx"},

    {"the servers' report lowers the timeline", true, "h7 m m", "- - -", "..."},
    {NULL, true, "h1 m m", "- - -", "..."},
    {NULL, false, "h1 m m", "- p2 -", "x+x"},

    {"a promotion by hand does not omit the holder", false, "h1 m m", "z1 n2 -", "..."},
    {"neither does a replica that has diverged", false, "h1 m m", "p1 r2 -", ".x."},
    {"the holder has no instance", true, "o o -", "- p2 -", "..."},
    {"the servers report no timeline", false, "h m m", "p3 r3 -", "+xx"},
};

static void an_agent_in_doubt_does_not_forget_what_it_knew(void **state)
{
    static const char signs[] = {
        [DOUBT_UNCHANGED] = '.', [DOUBT_OMITTED] = 'x', [DOUBT_NAMED] = '+'};
    struct doubt_instance instances[STORY_MEMBERS] = {{0}};
    enum doubt_decision decisions[STORY_MEMBERS];
    const char *story = "";

    (void)state;
    for (const struct step *step = stories; step < stories + ARRAY_COUNT(stories); step++) {
        struct doubt_cluster cluster = {
            .in_contact = step->in_contact, .instances = instances, .count = STORY_MEMBERS};
        char actual[STORY_MEMBERS + 1] = "";

        if (step->story != NULL) {
            story = step->story;
            memset(instances, 0, sizeof(instances));
        }
        step_apply(*step, instances);
        doubt_remember(&cluster);
        doubt_decide(&cluster, PATRONI_ROLE_PRIMARY, decisions);
        for (size_t i = 0; i < STORY_MEMBERS; i++) {
            actual[i] = signs[decisions[i]];
        }
        if (strcmp(actual, step->expected) != 0) {
            fail_msg("%s: keys \"%s\" and responses \"%s\" give %s instead of %s", story,
                     step->keys, step->responses, actual, step->expected);
        }
    }
}

/* Here, the expected characters are 'w': watched, 's': searched, and '.': left alone. */
static const struct step searches[] = {
    {"no doubt", true, "h1 m m", "- - -", "..."},

    {"an ordinary failover", true, "u1 m m", "- - -", "w.."},
    {NULL, true, "u1 m m", "s - -", "w.."},
    {NULL, true, "- m m", "s - -", "w.."},
    {NULL, true, "m m m", "r1 - -", "w.."},
    {NULL, true, "m h2 m", "- - -", "..."},

    {"a former primary is listed again", true, "m u2 m", "- - -", ".w."},
    {NULL, true, "l - m", "- s -", "ww."},

    {"the primary survives an outage", false, "h1 m m", "- - -", "w.."},
    {NULL, false, "h1 m m", "p1 - -", "w.."},
    {NULL, false, "h1 m m", "z1 - -", "w.."},
    {NULL, false, "h1 m m", "- - -", "w.."},
    {NULL, false, "h1 m m", "s - -", "wss"},
    {NULL, false, "h1 m m", "p1 r2 r1", "w.."},

    {"the holder's loop has stopped", false, "h1 m m", "n1 - -", "wss"},

    {"a denial outlasts its response", false, "h1 m m", "r1 - -", "wss"},
    {NULL, false, "h1 m m", "- r1 r1", "wss"},

    {"the holder changes twice", false, "h1 m m", "r1 p2 r1", "ww."},
    {NULL, false, "h1 m m", "r2 - -", "ww."},
    {NULL, false, "h1 m m", "r2 r2 -", "wss"},
    {NULL, false, "h1 m m", "r2 r2 p3", "w.w"},
    {NULL, false, "h1 m m", "r3 - s", "wsw"},

    {"a superseded holder is not believed", false, "h1 m m", "s p2 -", "ww."},
    {NULL, false, "h1 m m", "p1 s -", "wws"},

    {"rivals are both watched", false, "h1 m m", "r1 p2 n2", "www"},
    {"a paused successor ends the search", false, "h1 m m", "r1 z2 r1", "ww."},
    {"a copy does not", false, "h1 m -", "s r1 p2", "wsw"},

    {"contact returns while the lock is free", false, "h1 m m", "s p2 -", "ww."},
    {NULL, true, "- - m", "s p2 -", "ww."},

    {"no holder is known, but a primary is listed", false, "L m m", "p1 - -", "w.."},
    {NULL, false, "L m m", "r1 - -", "wss"},
    {"neither is known", false, "m m m", "- - -", "..."},
};

static void replicas_are_asked_only_if_nobody_else_can_tell(void **state)
{
    static const char signs[] = {
        [DOUBT_LEFT_ALONE] = '.', [DOUBT_SEARCHED] = 's', [DOUBT_WATCHED] = 'w'};
    struct doubt_instance instances[STORY_MEMBERS] = {{0}};
    struct doubt_cluster cluster = {.instances = instances, .count = STORY_MEMBERS};
    enum doubt_asking askings[STORY_MEMBERS];
    const char *story = "";

    (void)state;
    for (const struct step *step = searches; step < searches + ARRAY_COUNT(searches); step++) {
        char actual[STORY_MEMBERS + 1] = "";

        if (step->story != NULL) {
            story = step->story;
            memset(instances, 0, sizeof(instances));
        }
        cluster.in_contact = step->in_contact;
        step_apply(*step, instances);
        doubt_remember(&cluster);
        doubt_choose_asked(&cluster, askings);
        for (size_t i = 0; i < STORY_MEMBERS; i++) {
            actual[i] = signs[askings[i]];
        }
        if (strcmp(actual, step->expected) != 0) {
            fail_msg("%s: keys \"%s\" and responses \"%s\" give %s instead of %s", story,
                     step->keys, step->responses, actual, step->expected);
        }
    }
    /* In the last story, the agent knows no leader whose silence it could measure. */
    cluster.long_out_of_contact = true;
    doubt_choose_asked(&cluster, askings);
    assert_int_equal(askings[0], DOUBT_SEARCHED);
}

static void only_a_change_of_role_outdates_a_response(void **state)
{
    enum { LEADS = TIE_LIVE | TIE_LOCKED | TIE_HOLDER, FOLLOWS = TIE_LIVE | TIE_LOCKED };
    static const struct {
        const char *name;
        unsigned before, after;
        bool outdates;
    } cases[] = {
        {"the node fails", LEADS, LEADS | TIE_UNHEARD | TIE_HIDDEN, false},
        {"the session expires", LEADS | TIE_UNHEARD, TIE_HIDDEN, false},
        {"the holder's session expires", FOLLOWS, TIE_LIVE, false},
        {"it releases the lock", LEADS, TIE_LIVE, true},
        {"it loses the lock to another", LEADS, TIE_LOCKED, true},
        {"it takes the lock", FOLLOWS, LEADS, true},
        {"another takes the lock", 0, TIE_LOCKED, true},
        {"it registers as a replica", TIE_LIVE, TIE_LIVE | TIE_REPLICA, true},
        {"it registers as the primary", LEADS | TIE_REPLICA, LEADS, true},
        {"its check fails", LEADS, LEADS | TIE_API_FAILING, true},
        {"its check passes", LEADS | TIE_API_FAILING, LEADS, true},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        if (doubt_outdates(cases[i].before, cases[i].after) != cases[i].outdates) {
            fail_msg("%s", cases[i].name);
        }
    }
}

/* All agents begin to doubt at the same moment, and ask in each of their slots. */
static void a_member_gets_at_most_twenty_requests_a_second(void **state)
{
    enum { SPAN_MS = 120 * 1000, START_MS = 987654321 };
    static const size_t sizes[] = {1, 2, 18, 19, 20, 21, 300, 1000};
    static unsigned requests[SPAN_MS];

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(sizes); i++) {
        unsigned in_second = 0;

        memset(requests, 0, sizeof(requests));
        for (size_t rank = 0; rank < sizes[i]; rank++) {
            uint64_t at_ms = doubt_slot_wait_ms(rank, sizes[i], START_MS);

            assert_in_range(at_ms, 1, doubt_interval_ms(sizes[i]));
            for (; at_ms < SPAN_MS; at_ms += doubt_slot_wait_ms(rank, sizes[i], START_MS + at_ms)) {
                requests[at_ms]++;
            }
        }
        for (size_t at_ms = 0; at_ms < SPAN_MS; at_ms++) {
            in_second += requests[at_ms];
            in_second -= at_ms >= 1000 ? requests[at_ms - 1000] : 0;
            assert_in_range(in_second, 0, 19);
        }
    }
    assert_int_equal(doubt_interval_ms(1), 1000);
    assert_int_equal(doubt_interval_ms(300), 16500);
}

static void a_response_must_be_that_of_the_member(void **state)
{
    static const struct {
        const char *leader_key, *identity;
        bool valid;
    } cases[] = {
        {"service/pg/leader", "{\"scope\":\"pg\",\"name\":\"a\"}", true},
        {"service/pg/leader", "{\"scope\":\"pg\"}", true},
        {"service/pg/12/leader", "{\"scope\":\"pg\",\"name\":\"a\"}", true},
        {"service/pg/leader", "{\"scope\":\"pg\",\"name\":\"b\"}", false},
        {"service/pg/leader", "{\"scope\":\"pg\",\"name\":\"a\",\"name\":\"b\"}", false},
        {"service/pg/leader", "{\"scope\":\"g\",\"name\":\"a\"}", false},
        {"service/pg/leader", "{\"name\":\"a\"}", false},
        {"service/pg/leader", "null", false},
    };
    char body[256];

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(cases); i++) {
        struct patroni_leadership report = {0};

        (void)snprintf(body, sizeof(body), "{\"role\":\"master\",\"timeline\":7,\"patroni\":%s}",
                       cases[i].identity);
        const bool valid =
            patroni_api_report(true, slice_from_text(body), slice_from_text(cases[i].leader_key),
                               SLICE_LITERAL("a"), &report) == PATRONI_MATCH_SAME;

        if (valid != cases[i].valid || valid != (report.role == PATRONI_ROLE_PRIMARY) ||
            valid != (report.timeline == 7)) {
            fail_msg("%s for %s", body, cases[i].leader_key);
        }
    }
}

/* A failover of a standby cluster begins no timeline. */
static void a_silent_leader_is_named_until_another_member_claims_the_lock(void **state)
{
    const struct patroni_leadership claim = {
        .role = PATRONI_ROLE_STANDBY_LEADER, .has_lock = true, .running = true, .timeline = 1};
    struct doubt_instance instances[MEMBERS] = {{.member = A,
                                                 .facts = TIE_LIVE | TIE_LOCKED | TIE_HOLDER,
                                                 .responded = true,
                                                 .silent = true,
                                                 .report = claim},
                                                {.member = B, .facts = TIE_LIVE | TIE_LOCKED}};
    struct doubt_cluster cluster = {.instances = instances, .count = MEMBERS};
    enum doubt_decision decisions[MEMBERS];

    (void)state;
    doubt_remember(&cluster);
    doubt_decide(&cluster, claim.role, decisions);
    assert_int_equal(decisions[A], DOUBT_NAMED);
    instances[B].responded = true;
    instances[B].report = claim;
    doubt_remember(&cluster);
    doubt_decide(&cluster, claim.role, decisions);
    assert_int_equal(decisions[A], DOUBT_OMITTED);
    assert_int_equal(decisions[B], DOUBT_NAMED);
}

static void a_demoted_holder_stays_omitted_when_the_contact_returns(void **state)
{
    struct doubt_instance holder = {.facts = TIE_LIVE | TIE_LOCKED | TIE_HOLDER,
                                    .responded = true,
                                    .report = {.role = PATRONI_ROLE_REPLICA, .running = true}};
    struct doubt_cluster cluster = {
        .in_contact = true, .returning = true, .instances = &holder, .count = 1};
    enum doubt_decision decision;

    (void)state;
    doubt_remember(&cluster);
    doubt_decide(&cluster, PATRONI_ROLE_PRIMARY, &decision);
    assert_int_equal(decision, DOUBT_OMITTED);
}

/* --- the time of a demotion --- */

static void a_late_holder_is_omitted_only_if_it_may_lack_the_servers(void **state)
{
    static const struct {
        const char *what;
        bool in_contact;
        unsigned facts;
        enum doubt_decision expected;
    } rows[] = {
        {"the servers' disks are slow", true, TIE_UNHEARD, DOUBT_NAMED},
        {"its agent is silent", true, TIE_UNHEARD | TIE_SILENT, DOUBT_OMITTED},
        {"the asking agent has no servers", false, 0, DOUBT_OMITTED},
    };

    (void)state;
    for (size_t i = 0; i < ARRAY_COUNT(rows); i++) {
        struct doubt_instance holder = {
            .facts = TIE_LIVE | TIE_LOCKED | TIE_HOLDER | rows[i].facts,
            .responded = true,
            .report = {.role = PATRONI_ROLE_PRIMARY, .has_lock = true, .running = true},
            .demotion_is_due = true};
        struct doubt_cluster cluster = {
            .in_contact = rows[i].in_contact, .instances = &holder, .count = 1};
        enum doubt_decision decision;

        doubt_remember(&cluster);
        doubt_decide(&cluster, PATRONI_ROLE_PRIMARY, &decision);
        if (decision != rows[i].expected) {
            fail_msg("%s: %d", rows[i].what, decision);
        }
    }
}

static void a_withdrawal_precedes_the_earliest_demotion(void **state)
{
    static const struct {
        const char *config;
        uint64_t gap_ms, withdrawal_ms; /* The latter is 0 if the primary keeps running. */
    } rows[] = {
        {"{}", 0, 17500},
        {"{}", 10000, 17500},
        {"{}", 13000, 14500},
        {"{}", 60000, 12500},
        {"{\"loop_wait\":3}", 60000, 7500},
        {"{\"loop_wait\":\"1\",\"retry_timeout\":3}", 60000, 2500},
        {"{\"failsafe_mode\":false,\"pause\":false,\"standby_cluster\":null}", 0, 17500},
        {"{\"failsafe_mode\":\"on\"}", 0, 0},
        {"{\"pause\":true}", 0, 0},
        {"{\"standby_cluster\":{\"host\":\"a\"}}", 0, 0},
        {"{", 0, 0},
        {"{\"ttl\":20}", 0, 7500},
        {"{\"ttl\":25}", 0, 12500},
        {"{\"loop_wait\":0,\"retry_timeout\":0}", 0, 2500},
        {"{\"ttl\":\"20s\",\"loop_wait\":1}", 0, 0},
        {"{\"failsafe_mode\":\"enabled\"}", 0, 0},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        const struct patroni_timing timing = patroni_timing_of(slice_from_text(rows[i].config), 0);

        assert_int_equal(timing.demotes ? patroni_withdrawal_ms(&timing, rows[i].gap_ms) : 0,
                         rows[i].withdrawal_ms);
    }
}

static void a_request_gets_a_third_of_the_retry_timeout_that_fits(void **state)
{
    static const struct {
        const char *config;
        uint32_t request_ms;
    } rows[] = {
        {"{}", 3333},
        {"{\"retry_timeout\":3}", 1000},
        {"{\"ttl\":20}", 3000},
        {"{\"ttl\":1}", 3000},
        {"{\"ttl\":\"20s\"}", 0},
        {"{\"retry_timeout\":60}", 4666},
        {"{\"ttl\":130,\"retry_timeout\":60}", 20000},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        assert_int_equal(patroni_timing_of(slice_from_text(rows[i].config), 0).request_ms,
                         rows[i].request_ms);
    }
}

static void only_a_missed_cycle_announces_a_demotion(void **state)
{
    static const struct {
        const char *body;
        uint64_t elapsed_ms;
        bool due;
    } rows[] = {
        {"{\"dcs_last_seen\":89}", 60000, false},
        {"{\"dcs_last_seen\":88}", 4999, false},
        {"{\"dcs_last_seen\":88}", 5000, true},
        {"{\"dcs_last_seen\":200}", 60000, false},
        {"{\"dcs_last_seen\":1,\"pause\":true}", 0, false},
        {"{\"dcs_last_seen\":1,\"failsafe_mode_is_active\":true}", 0, false},
        {"{}", 60000, false},
    };
    const struct patroni_timing timing = patroni_timing_of(SLICE_LITERAL("{}"), 0);
    const struct slice date = SLICE_LITERAL("Thu, 01 Jan 1970 00:01:40 GMT");

    (void)state;
    for (size_t i = 0; i < sizeof(rows) / sizeof(rows[0]); i++) {
        const struct slice body = slice_from_text(rows[i].body);

        assert_int_equal(
            patroni_demotion_is_due(&timing, patroni_isolation_ms(body, date), rows[i].elapsed_ms),
            rows[i].due);
        assert_int_equal(patroni_isolation_ms(body, SLICE_EMPTY), 0);
    }
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_demoted_holder_stays_omitted_when_the_contact_returns),
        cmocka_unit_test(a_late_holder_is_omitted_only_if_it_may_lack_the_servers),
        cmocka_unit_test(a_withdrawal_precedes_the_earliest_demotion),
        cmocka_unit_test(a_request_gets_a_third_of_the_retry_timeout_that_fits),
        cmocka_unit_test(only_a_missed_cycle_announces_a_demotion),
        cmocka_unit_test(every_combination_follows_the_rule),
        cmocka_unit_test(an_agent_in_doubt_does_not_forget_what_it_knew),
        cmocka_unit_test(replicas_are_asked_only_if_nobody_else_can_tell),
        cmocka_unit_test(only_a_change_of_role_outdates_a_response),
        cmocka_unit_test(a_member_gets_at_most_twenty_requests_a_second),
        cmocka_unit_test(a_response_must_be_that_of_the_member),
        cmocka_unit_test(a_silent_leader_is_named_until_another_member_claims_the_lock),
    };

    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
