/* Manages the queries that wait for recursors. There are two kinds. A client's query may be
 * forwarded, without its cookie. A "lookup" is this server's own query for an external host name
 * that appears in a response, and all jobs that need it share it. This file enforces the limits and
 * chooses the next recursor. dns_upstream.c communicates with the chosen recursor.
 *
 * Without recursors, a query can wait for the host's resolver instead, under the same limits. */

#include <assert.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "dns/transport/dns_server_internal.h"
#include "kv/util/hash.h"

/* Maximum size of our query for an external host name: header, name, type and class. */
enum { LOOKUP_QUERY_BYTES_MAX = 12 + DNS_NAME_BYTES_MAX + 4 };

struct job;

/* One outgoing query. It is sent to one recursor after another until one of them responds. */
struct forward {
    /* The exchange with the current recursor. Its state is DNS_UPSTREAM_WAITING while this struct
     * is in the list of deadlines. */
    struct dns_upstream upstream;
    enum dns_upstream_kind kind;
    struct job *job;   /* The job whose query is forwarded, or NULL for a lookup. */
    size_t user_count; /* Number of jobs that refer to it. It is free if there is none. */
    uint64_t owner;    /* The job_key.owner of the job that has started it. */
    struct forward *next_free;
    TAILQ_ENTRY(forward) link; /* List of outstanding attempts, ordered by deadline. */
    uint64_t deadline_ms;
    size_t recursor_first; /* Index of the first recursor to try; the others follow cyclically. */
    size_t recursor_tries; /* Number of recursors that have failed or were skipped. */
    uint8_t *response;     /* The response to our query for an external name; owned. */
    size_t response_size;
    /* Size of `lookup`, which is this server's own query for an external host name. 0 if the
     * client's query is forwarded instead. */
    size_t lookup_size;
    uint8_t lookup[LOOKUP_QUERY_BYTES_MAX];
};

/* A client query that is waiting for recursors, or for the host's resolver. */
struct job {
    struct job *next_free;
    bool busy;
    /* When the job stops waiting for the host's resolver, or 0 if it waits for recursors. */
    uint64_t host_deadline_ms;
    struct dns_client client;
    /* The random generator's state before the query was first resolved. Resolving it again from
     * this state picks the same instances. */
    uint64_t seed;
    size_t response_limit; /* The largest UDP response that the client accepts. */
    bool refused;          /* A limit has prevented or delayed one of its lookups. */
    size_t forward_count;
    struct forward *forwards[DNS_EXTERNAL_MAX];
    size_t size;
    uint8_t query[DNS_UDP_QUERY_BYTES_MAX];
};

/* A summary of a job, against which new queries are checked for the per-client limit and for
 * forwarding loops. It is stored apart from the large struct job, so that scanning all jobs is
 * fast. */
struct job_key {
    uint64_t owner; /* See dns_external_owner. */
    uint32_t question_hash;
    uint32_t client_hash;
    uint16_t id; /* The DNS message ID with which the client's query was last forwarded. */
    bool busy;
};

struct dns_forwarder {
    size_t job_count; /* Number of job slots ever used. Later slots are untouched memory. */
    size_t forward_count;
    size_t host_job_count; /* Number of jobs that wait for the host's resolver. */
    struct job *free_jobs;
    struct forward *free_forwards;
    TAILQ_HEAD(forward_list, forward) attempts;
    struct job_key keys[DNS_JOBS_MAX];
    struct job jobs[DNS_JOBS_MAX];
    struct forward forwards[DNS_FORWARDS_MAX];
};

static_assert(DNS_TCP_QUERY_BYTES_MAX <= DNS_UDP_QUERY_BYTES_MAX, "a job holds any query");

struct dns_forwarder *dns_forwarder_new(void)
{
    struct dns_forwarder *forwarder = calloc(1, sizeof(*forwarder));

    if (forwarder != NULL) {
        TAILQ_INIT(&forwarder->attempts);
    }
    return forwarder;
}

/* --- detecting recursors that are this server itself --- */

static bool address_is_wildcard(const struct sockaddr_storage *address)
{
    if (address->ss_family == AF_INET6) {
        struct sockaddr_in6 v6;

        memcpy(&v6, address, sizeof(v6));
        return IN6_IS_ADDR_UNSPECIFIED(&v6.sin6_addr);
    }
    struct sockaddr_in v4;

    memcpy(&v4, address, sizeof(v4));
    return v4.sin_addr.s_addr == htonl(INADDR_ANY);
}

static uint16_t address_port(const struct sockaddr_storage *address)
{
    struct sockaddr_in v4; /* The port is at the same offset in both families. */

    memcpy(&v4, address, sizeof(v4));
    return v4.sin_port;
}

static bool address_hosts_equal(const struct sockaddr_storage *a, const struct sockaddr_storage *b)
{
    const struct in6_addr left = dns_client_address(a);
    const struct in6_addr right = dns_client_address(b);

    return IN6_ARE_ADDR_EQUAL(&left, &right);
}

/* Returns true if the address belongs to this machine, which is tested by binding a socket to
 * it. */
static bool address_is_local(const struct dns_recursor *recursor)
{
    struct sockaddr_storage address = recursor->address;
    struct sockaddr_in v4;

    memcpy(&v4, &address, sizeof(v4));
    v4.sin_port = 0;
    memcpy(&address, &v4, sizeof(v4));
    const int fd = socket(address.ss_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);

    if (fd < 0) {
        return false;
    }
    const bool local = bind(fd, (const struct sockaddr *)&address, recursor->address_size) == 0;

    (void)close(fd);
    return local;
}

/* Returns true if queries of this address family reach the socket that is bound to `own`. A socket
 * on "::" also receives IPv4 unless IPV6_V6ONLY is set. */
static bool socket_takes_family(int fd, const struct sockaddr_storage *own, int family)
{
    int v6_only = 1;
    socklen_t size = sizeof(v6_only);

    if (own->ss_family == family) {
        return true;
    }
    return own->ss_family == AF_INET6 && address_is_wildcard(own) &&
           getsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &v6_only, &size) == 0 && v6_only == 0;
}

static bool recursor_is_own(const struct dns_worker *worker, const struct dns_recursor *recursor)
{
    for (size_t i = 0; i < worker->socket_count; i++) {
        const int fd = worker->udp[i].fd;
        struct sockaddr_storage own = {0};
        socklen_t size = sizeof(own);

        if (getsockname(fd, (struct sockaddr *)&own, &size) != 0 ||
            !socket_takes_family(fd, &own, recursor->address.ss_family) ||
            address_port(&own) != address_port(&recursor->address)) {
            continue;
        }
        if (address_is_wildcard(&own) ? address_is_local(recursor)
                                      : address_hosts_equal(&own, &recursor->address)) {
            return true;
        }
    }
    return false;
}

void dns_forward_prepare(struct dns_worker *worker)
{
    struct dns_zone *zone = worker->zone;

    for (size_t i = 0; i < zone->recursor_count; i++) {
        zone->recursors[i].own = recursor_is_own(worker, &zone->recursors[i]);
    }
}

/* --- attempts --- */

/* Inserts an attempt into the deadline list. The attempt normally goes at the end, because all
 * attempts have the same timeout unless a reload changed it. */
static void forward_link(struct dns_forwarder *forwarder, struct forward *forward)
{
    struct forward *sooner = TAILQ_LAST(&forwarder->attempts, forward_list);

    forward->deadline_ms = dns_upstream_deadline_ms(&forward->upstream);
    while (sooner != NULL && sooner->deadline_ms > forward->deadline_ms) {
        sooner = TAILQ_PREV(sooner, forward_list, link);
    }
    if (sooner != NULL) {
        TAILQ_INSERT_AFTER(&forwarder->attempts, sooner, forward, link);
    } else {
        TAILQ_INSERT_HEAD(&forwarder->attempts, forward, link);
    }
}

/* Ends the current attempt, but keeps any response that was received. */
static void forward_stop(struct dns_forwarder *forwarder, struct forward *forward)
{
    if (forward->upstream.state != DNS_UPSTREAM_IDLE) {
        TAILQ_REMOVE(&forwarder->attempts, forward, link);
        dns_upstream_stop(&forward->upstream);
    }
}

static bool forward_attempt(struct dns_worker *worker, struct forward *forward,
                            const struct dns_recursor *recursor)
{
    const bool lookup = forward->lookup_size > 0;

    return dns_upstream_query(worker, &forward->upstream, forward->kind, recursor,
                              lookup ? forward->lookup : forward->job->query,
                              lookup ? forward->lookup_size : forward->job->size);
}

/* Sends the query to the next usable recursor. Returns false if none is left. */
static bool forward_start(struct dns_worker *worker, struct forward *forward)
{
    const struct dns_zone *zone = worker->zone;
    struct dns_forwarder *forwarder = worker->forwarder;

    for (; forward->recursor_tries < zone->recursor_count; forward->recursor_tries++) {
        const size_t index = forward->recursor_first + forward->recursor_tries;
        const struct dns_recursor *recursor = &zone->recursors[index % zone->recursor_count];

        if (recursor->own) {
            continue;
        }
        dns_worker_count(worker, DNS_COUNT(forwarded));
        if (forward_attempt(worker, forward, recursor)) {
            forward_link(forwarder, forward);
            if (forward->job != NULL) {
                forwarder->keys[forward->job - forwarder->jobs].id = forward->upstream.id;
            }
            return true;
        }
        dns_worker_count(worker, DNS_COUNT(forward_failures));
    }
    return false;
}

/* --- jobs --- */

static struct job_key job_key(const struct dns_resolver *resolver, const struct dns_sender *sender)
{
    const struct dns_query *query = &resolver->query;
    const struct slice name = slice_from((const char *)query->name.wire, query->name.size);
    const uint64_t hash = hash_step(hash_step(HASH_INITIAL, query->type), query->class);

    return (struct job_key){.owner = dns_external_owner(resolver),
                            .question_hash = (uint32_t)hash_slice_nocase(hash, name),
                            .client_hash = dns_client_hash(sender),
                            .busy = true};
}

/* Returns true if a new query may be forwarded. It is refused if too many queries from the same
 * client, or with the same question, are already waiting. It is also refused if its question and ID
 * match a query that this server sent, which means that a recursor has looped that query back.
 * Lookups need no such test, because a query that loops back shares the running lookup. */
static bool job_is_welcome(const struct dns_forwarder *forwarder, const struct job_key *key,
                           uint16_t query_id)
{
    size_t of_client = 0;
    size_t same = 0;

    for (size_t i = 0; i < forwarder->job_count; i++) {
        const struct job_key *other = &forwarder->keys[i];

        if (!other->busy) {
            continue;
        }
        of_client += other->client_hash == key->client_hash;
        if (other->question_hash == key->question_hash) {
            same++;
            if (other->id == query_id) {
                return false;
            }
        }
    }
    return of_client < DNS_JOBS_PER_CLIENT_MAX && same < DNS_JOBS_SAME_MAX;
}

/* Returns true if the owner of a new query holds less of each limited resource than remains free.
 * A service whose host names resolve slowly thus leaves some of each to the other services. */
static bool job_is_within_share(const struct dns_forwarder *forwarder, const struct job_key *key)
{
    size_t jobs_free = DNS_JOBS_MAX, jobs_held = 0;
    size_t client_free = DNS_JOBS_PER_CLIENT_MAX, client_held = 0;
    size_t forwards_free = DNS_FORWARDS_MAX, forwards_held = 0;

    for (size_t i = 0; i < forwarder->job_count; i++) {
        const struct job_key *other = &forwarder->keys[i];

        if (!other->busy) {
            continue;
        }
        const bool same_client = other->client_hash == key->client_hash;

        jobs_free--;
        client_free -= same_client;
        if (other->owner == key->owner) {
            jobs_held++;
            client_held += same_client;
        }
    }
    for (size_t i = 0; i < forwarder->forward_count; i++) {
        const struct forward *forward = &forwarder->forwards[i];

        if (forward->user_count > 0) {
            forwards_free--;
            forwards_held += forward->owner == key->owner;
        }
    }
    return jobs_held < jobs_free && client_held < client_free && forwards_held < forwards_free;
}

static struct job *job_take(struct dns_forwarder *forwarder)
{
    struct job *job = forwarder->free_jobs;

    if (job != NULL) {
        forwarder->free_jobs = job->next_free;
        return job;
    }
    return forwarder->job_count < DNS_JOBS_MAX ? &forwarder->jobs[forwarder->job_count++] : NULL;
}

/* Returns an unused struct forward, or NULL if all are in use. */
static struct forward *forward_take(struct dns_forwarder *forwarder)
{
    struct forward *forward = forwarder->free_forwards;

    if (forward != NULL) {
        forwarder->free_forwards = forward->next_free;
    } else if (forwarder->forward_count < DNS_FORWARDS_MAX) {
        forward = &forwarder->forwards[forwarder->forward_count++];
        dns_upstream_init(&forward->upstream);
    }
    return forward;
}

static void forward_release(struct dns_forwarder *forwarder, struct forward *forward)
{
    if (--forward->user_count > 0) {
        return;
    }
    forward_stop(forwarder, forward);
    free(forward->response);
    forward->response = NULL;
    forward->job = NULL;
    forward->next_free = forwarder->free_forwards;
    forwarder->free_forwards = forward;
}

/* Writes our query for an external name, and returns its size. */
static size_t lookup_write(const struct dns_wanted *wanted, uint8_t out[LOOKUP_QUERY_BYTES_MAX])
{
    struct dns_writer writer = {.data = out, .limit = LOOKUP_QUERY_BYTES_MAX};

    dns_writer_u16(&writer, 0);
    dns_writer_u16(&writer, DNS_FLAG_RD);
    dns_writer_u16(&writer, 1);
    for (size_t i = 0; i < 3; i++) {
        dns_writer_u16(&writer, 0);
    }
    dns_writer_bytes(&writer, wanted->wire, wanted->size);
    dns_writer_u16(&writer, wanted->v6 ? DNS_AAAA : DNS_A);
    dns_writer_u16(&writer, DNS_CLASS_IN);
    assert(!writer.failed);
    return writer.size;
}

/* Returns the running lookup that has the query `lookup`, or NULL. */
static struct forward *lookup_find(const struct dns_forwarder *forwarder, struct slice lookup)
{
    struct forward *forward;

    TAILQ_FOREACH(forward, &forwarder->attempts, link)
    {
        if (slice_equal_nocase(slice_from((const char *)forward->lookup, forward->lookup_size),
                               lookup)) {
            return forward;
        }
    }
    return NULL;
}

/* Starts the query `lookup` for the job, or the client's own query if that is empty. Returns false
 * if no struct forward is free, or if the query cannot be sent to any recursor. */
static bool job_add_forward(struct dns_worker *worker, struct job *job, struct slice lookup)
{
    struct dns_forwarder *forwarder = worker->forwarder;
    const struct dns_zone *zone = worker->zone;
    struct forward *forward = forward_take(forwarder);

    if (forward == NULL) {
        return false;
    }
    forward->user_count = 1;
    forward->owner = forwarder->keys[job - forwarder->jobs].owner;
    forward->recursor_first = zone->config.recursor_random && zone->recursor_count > 0
                                  ? dns_random_below(worker->resolver, zone->recursor_count)
                                  : 0;
    forward->recursor_tries = 0;
    forward->response_size = 0;
    forward->lookup_size = lookup.size;
    if (lookup.size > 0) {
        slice_copy(lookup, forward->lookup);
        forward->kind = DNS_UPSTREAM_LOOKUP;
    } else {
        forward->job = job;
        forward->kind = job->client.conn != NULL ? DNS_UPSTREAM_TCP : DNS_UPSTREAM_UDP;
    }
    job->forwards[job->forward_count++] = forward;
    return forward_start(worker, forward);
}

/* Joins or starts the lookups that the resolver's last response wants. */
static void job_add_lookups(struct dns_worker *worker, struct job *job)
{
    const struct dns_resolver *resolver = worker->resolver;
    uint8_t bytes[LOOKUP_QUERY_BYTES_MAX];

    for (size_t i = 0; i < resolver->wanted_count && job->forward_count < DNS_EXTERNAL_MAX; i++) {
        const struct slice lookup =
            slice_from((const char *)bytes, lookup_write(&resolver->wanted[i], bytes));
        struct forward *running = lookup_find(worker->forwarder, lookup);

        if (running != NULL) {
            running->user_count++;
            job->forwards[job->forward_count++] = running;
        } else if (!job_add_forward(worker, job, lookup)) {
            job->refused = true;
        }
    }
}

static bool job_is_waiting(const struct job *job)
{
    for (size_t i = 0; i < job->forward_count; i++) {
        if (job->forwards[i]->upstream.state != DNS_UPSTREAM_IDLE) {
            return true;
        }
    }
    return job->host_deadline_ms != 0;
}

static void job_free(struct dns_forwarder *forwarder, struct job *job)
{
    assert(job->busy);
    for (size_t i = 0; i < job->forward_count; i++) {
        forward_release(forwarder, job->forwards[i]);
    }
    if (job->host_deadline_ms != 0) {
        job->host_deadline_ms = 0;
        forwarder->host_job_count--;
    }
    dns_client_drop(&job->client);
    job->busy = false;
    forwarder->keys[job - forwarder->jobs].busy = false;
    job->next_free = forwarder->free_jobs;
    forwarder->free_jobs = job;
}

static bool zone_has_usable_recursor(const struct dns_zone *zone)
{
    for (size_t i = 0; i < zone->recursor_count; i++) {
        if (!zone->recursors[i].own) {
            return true;
        }
    }
    return false;
}

bool dns_forward_is_needed(const struct dns_worker *worker)
{
    const struct dns_resolver *resolver = worker->resolver;

    return (resolver->forward || resolver->wanted_count > 0) &&
           (zone_has_usable_recursor(worker->zone) || dns_external_uses_host(resolver));
}

bool dns_forward_begin(struct dns_worker *worker, const struct dns_sender *sender,
                       const void *query, size_t size, uint64_t seed)
{
    struct dns_forwarder *forwarder = worker->forwarder;
    struct dns_resolver *resolver = worker->resolver;
    const struct job_key key = job_key(resolver, sender);
    const uint16_t edns_size = resolver->query.edns ? resolver->query.edns_size : 0;

    const bool welcome = size <= DNS_UDP_QUERY_BYTES_MAX &&
                         (resolver->forward ? job_is_welcome(forwarder, &key, resolver->query.id)
                                            : job_is_within_share(forwarder, &key));
    struct job *job = welcome ? job_take(forwarder) : NULL;

    if (job == NULL) {
        dns_worker_count(worker, DNS_COUNT(forward_refused));
        return false;
    }
    job->busy = true;
    forwarder->keys[job - forwarder->jobs] = key;
    dns_client_keep(&job->client, sender);
    job->seed = seed;
    job->response_limit = edns_size > DNS_UDP_BYTES_DEFAULT ? edns_size : DNS_UDP_BYTES_DEFAULT;
    memcpy(job->query, query, size);
    job->size = dns_remove_cookies(job->query, size);
    job->forward_count = 0;
    job->refused = resolver->host_refused;
    if (dns_external_uses_host(resolver)) {
        job->host_deadline_ms = worker->now_ms + worker->zone->config.recursor_timeout_ms;
        forwarder->host_job_count++;
        return true;
    }
    if (resolver->forward) {
        (void)job_add_forward(worker, job, SLICE_EMPTY); /* The next test finds a failure. */
    } else {
        job_add_lookups(worker, job);
    }
    if (!job_is_waiting(job)) {
        job_free(forwarder, job);
        return false;
    }
    return true;
}

/* --- responses --- */

/* Sends the `size` bytes at worker->tcp_out + DNS_FRAME_BYTES to the client, and frees the job. */
static void job_deliver(struct dns_worker *worker, struct job *job, size_t size)
{
    struct dns_client client = job->client;

    /* Free the job before sending. Sending may close the connection, and closing frees all jobs of
     * that connection. */
    job->client.conn = NULL;
    job_free(worker->forwarder, job);
    dns_client_send(worker, &client, size);
}

static size_t job_response_bytes_max(const struct job *job)
{
    return job->client.conn != NULL ? DNS_MESSAGE_BYTES_MAX : DNS_UDP_BYTES_MAX;
}

/* Resolves the query again, now with the recursors' responses. Returns the size of the response,
 * which is at worker->tcp_out + DNS_FRAME_BYTES. */
static size_t job_resolve(struct dns_worker *worker, struct job *job)
{
    struct dns_resolver *resolver = worker->resolver;
    struct dns_external external[DNS_EXTERNAL_MAX];
    uint64_t random = job->seed;

    for (size_t i = 0; i < job->forward_count; i++) {
        const struct forward *forward = job->forwards[i];

        external[i] = (struct dns_external){
            .name = forward->lookup + DNS_HEADER_BYTES,
            .name_size =
                forward->lookup_size == 0 ? 0 : forward->lookup_size - DNS_HEADER_BYTES - 4,
            .v6 = forward->lookup_size > 0 && forward->lookup[forward->lookup_size - 3] == DNS_AAAA,
            .response = forward->response,
            .response_size = forward->response_size};
    }
    dns_worker_renew(worker);
    resolver->sites.since_ms = 0; /* The query has already waited for the mirrors. */
    resolver->external = external;
    resolver->external_count = job->forward_count;
    const size_t size = dns_resolver_respond(
        resolver, worker->zone, worker->txn_live ? &worker->txn : NULL, job->query, job->size,
        job->client.conn != NULL, (uint64_t)time(NULL), &random, worker->tcp_out + DNS_FRAME_BYTES,
        job_response_bytes_max(job));

    resolver->random = &worker->random; /* The choice of a recursor uses it later. */
    resolver->external = NULL;
    resolver->external_count = 0;
    /* The query produced a response when it first arrived, so it cannot be ignored now. */
    assert(size > 0);
    job->refused |= resolver->host_refused;
    return size;
}

/* Sends the response of job_resolve, for which the job waits no longer. */
static void job_finish(struct dns_worker *worker, struct job *job, size_t size)
{
    if (job->refused) {
        size = dns_resolver_refuse(worker->resolver, size, worker->tcp_out + DNS_FRAME_BYTES,
                                   job_response_bytes_max(job));
    }
    job_deliver(worker, job, size);
}

/* Resolves the jobs whose queries to recursors have all ended. A job can then need further lookups:
 * for the other family, or because the catalog has another host name by now. */
static void jobs_continue(struct dns_worker *worker)
{
    struct dns_forwarder *forwarder = worker->forwarder;

    for (size_t i = 0; i < forwarder->job_count; i++) {
        struct job *job = &forwarder->jobs[i];

        if (!forwarder->keys[i].busy || job_is_waiting(job)) {
            continue;
        }
        const size_t size = job_resolve(worker, job);

        job_add_lookups(worker, job);
        if (!job_is_waiting(job)) {
            job_finish(worker, job, size);
        }
    }
}

/* Sends the recursor's response from the worker's TCP buffer to the client, using the ID of the
 * client's query. If the response is too large for a UDP client, only the question is sent, with
 * the TC flag. */
static void job_pass_on(struct dns_worker *worker, struct job *job, size_t size,
                        size_t question_end)
{
    uint8_t *message = worker->tcp_out + DNS_FRAME_BYTES;

    memcpy(message, job->query, 2);
    size = dns_remove_cookies(message, size);
    if (job->client.conn == NULL && size > job->response_limit) {
        message[2] |= DNS_FLAG_TC >> 8;
        memset(message + 6, 0, 6); /* Set the three record counts to zero. */
        size = question_end;
    }
    job_deliver(worker, job, size);
}

/* Acts on the new `state` of a query to a recursor. It keeps waiting, tries the next recursor after
 * a failure, or uses the response, which is in worker->tcp_out. */
static void forward_follow(struct dns_worker *worker, struct forward *forward,
                           enum dns_upstream_state state)
{
    struct dns_forwarder *forwarder = worker->forwarder;
    const size_t size = forward->upstream.received;

    /* A retry over TCP may have extended the deadline, so move the attempt to its new position in
     * the sorted list. */
    if (state == DNS_UPSTREAM_WAITING) {
        TAILQ_REMOVE(&forwarder->attempts, forward, link);
        forward_link(forwarder, forward);
        return;
    }
    forward_stop(forwarder, forward);
    if (state == DNS_UPSTREAM_FAILED) {
        dns_worker_count(worker, DNS_COUNT(forward_failures));
        forward->recursor_tries++;
        if (!forward_start(worker, forward)) {
            jobs_continue(worker);
        }
        return;
    }
    if (forward->lookup_size == 0) {
        job_pass_on(worker, forward->job, size, forward->upstream.question_end);
        return;
    }
    forward->response = malloc(size);
    /* If memory ran out, the client is answered without the records for this external name. */
    if (forward->response != NULL) {
        memcpy(forward->response, worker->tcp_out + DNS_FRAME_BYTES, size);
        forward->response_size = size;
    }
    jobs_continue(worker);
}

void dns_forward_serve(struct dns_worker *worker, struct dns_source *source)
{
    struct forward *forward = (struct forward *)source;

    /* The query to the recursor may have ended, or its struct may have been reused, since epoll
     * reported the event. Therefore check the current state first. */
    if (forward->upstream.state == DNS_UPSTREAM_WAITING) {
        forward_follow(worker, forward, dns_upstream_serve(&forward->upstream));
    }
}

void dns_forward_serve_hosts(struct dns_worker *worker)
{
    struct dns_forwarder *forwarder = worker->forwarder;

    for (size_t i = 0; i < forwarder->job_count && forwarder->host_job_count > 0; i++) {
        struct job *job = &forwarder->jobs[i];

        if (job->host_deadline_ms == 0) {
            continue;
        }
        const size_t size = job_resolve(worker, job);

        if (worker->resolver->wanted_count == 0) {
            job_deliver(worker, job, size);
        }
    }
}

int dns_forward_expire_hosts(struct dns_worker *worker)
{
    struct dns_forwarder *forwarder = worker->forwarder;
    int wait_ms = -1;

    for (size_t i = 0; i < forwarder->job_count && forwarder->host_job_count > 0; i++) {
        struct job *job = &forwarder->jobs[i];

        if (job->host_deadline_ms == 0) {
            continue;
        }
        if (job->host_deadline_ms <= worker->now_ms) {
            job_finish(worker, job, job_resolve(worker, job));
        } else if (wait_ms < 0 || job->host_deadline_ms < worker->now_ms + (uint64_t)wait_ms) {
            wait_ms = (int)(job->host_deadline_ms - worker->now_ms);
        }
    }
    return wait_ms;
}

int dns_forward_expire(struct dns_worker *worker)
{
    struct dns_forwarder *forwarder = worker->forwarder;

    for (struct forward *forward; (forward = TAILQ_FIRST(&forwarder->attempts)) != NULL;) {
        if (forward->deadline_ms > worker->now_ms) {
            return (int)(forward->deadline_ms - worker->now_ms);
        }
        /* Each call ends the expired query or retries it with a later deadline, so the loop
         * terminates. */
        forward_follow(worker, forward, dns_upstream_expire(&forward->upstream));
    }
    return -1;
}

void dns_forward_drop(struct dns_worker *worker, const struct dns_conn *conn)
{
    struct dns_forwarder *forwarder = worker->forwarder;

    for (size_t i = 0; i < forwarder->job_count; i++) {
        if (forwarder->jobs[i].busy && forwarder->jobs[i].client.conn == conn) {
            job_free(forwarder, &forwarder->jobs[i]);
        }
    }
}
