/* Tests that the primary's name follows Patroni's leader lock (docs/reference/primary-name.md).
 *
 * Each case is a script of commands for the state machine. Every query in it is answered from the
 * store, from a DNS thread's cache, and from a mirror in each encoding. At the end, the same log is
 * applied in one batch to a second store, which must reach the same state.
 *
 *   on, off                         turn the rule on or off
 *   reg NODE ID HOST TAGS [KEY NAME]  register an instance of "pg" at 10.0.0.HOST, maybe declared
 *   dereg NODE [ID]                 remove an instance or a node
 *   check NODE ID STATUS            set an instance's check; with the ID serfHealth, the node's
 *   silent NODE ID [PORT [HOST]]    an HTTP check gets no response, by default at 127.0.0.1:8008
 *   denies NODE ID                  it gets the status 503
 *   renewed NODE ID SESSION 0|1     like `keep`, for an instance whose check gets no response
 *   session NAME NODE, end NAME     create or destroy a session; "#2" is not part of the name
 *   member KEY SESSION HOST [ROLE]  lock a member key; `rogue` does so without permission, and
 *                                   `local` with permission only for the session's node
 *   lock KEY SESSION VALUE          lock a key
 *   put KEY VALUE, del KEY          write or delete a key
 *   keep NODE ID SESSION 0|1        the leader's finding for an instance whose node has failed
 *   server NODE N, agent NODE N     gossip reports a server, or an agent registers, with the ID N
 *   swap NODE ID                    in one transaction, remove an instance and change the node's ID
 *   gone NODE, left NODE            the leader removes a member, without or with its sessions
 *   pruned NODE 0|1                 expect whether the leader has nothing to remove from the node
 *   day N                           the leader ages the remembered ties
 *   noport                          from now on, connect_address has no port
 *   upgrade                         raise the feature level; every script starts with this step
 *   old                             as the first step instead, raise the level to that of 0.8.0
 *   previous                        like `old`, for the level of 0.9.0
 *   save, restore                   take a backup, and restore it
 *   times N STEP                    repeat a step, with each "%" replaced by a counter
 *   ask TAG HOSTS                   expect these hosts; "-" is no tag or no host
 *   flags NODE ID LETTERS           expect these flags (see run_flags), or "untied" */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "dns/resolver/dns_resolver.h"
#include "kv/catalog/catalog_health.h"
#include "kv/util/hash.h"
#include "server/cluster/feed/feed_record.h"
#include "server/state/commands/command.h"
#include "server/state/patroni/patroni.h"
#include "tests/unit/support/dns_fixture.h"
#include "tests/unit/support/unit.h"

/* Script steps that add the Patroni member `name` of the scope "pg" on the node n<host>, with its
 * keys under `prefix`. Like Patroni, they register the service before they write the member key. */
#define JOIN(prefix, name, host, tags)                                                             \
    "reg n" host " pg/" name " " host " " tags "; session pg-" name " n" host "; member " prefix   \
    "/members/" name " pg-" name " " host "; "
#define LEAD(prefix, name) "lock " prefix "/leader pg-" name " " name "; "
#define P "service/pg"
/* Script for a cluster of two members: "a" is the primary and holds the leader lock, and "b" is its
 * replica. */
#define PAIR JOIN(P, "a", "1", "primary,master") JOIN(P, "b", "2", "replica") LEAD(P, "a")
/* Like PAIR, after the member key of "a" has reported a running primary. */
#define RUNNING PAIR "member " P "/members/a pg-a 1 primary; "
#define A_LEFT "on;" RUNNING "gone n1; keep n1-removed pg/a pg-a 1; "
/* The instance of "b" is moved. Its new one on n3 has a silent check by the time that it is tied.
 */
#define B_RETURNS                                                                                  \
    RUNNING "gone n2; keep n2-removed pg/b pg-b 1; reg n3 pg/b 9 replica; silent n3 pg/b; reg n3 " \
            "pg/b 2 replica; "
#define PAUSE "put " P "/config {\"pause\":true}; "
#define A_SILENT "silent n1 pg/a; renewed n1 pg/a pg-a 1; "
#define PROMOTE_B "reg n2 pg/b 2 primary,master; "
/* Script for a failover from member "a" to member "b". Afterwards "b" holds the lock and is tagged
 * as the primary, but the catalog still has the old primary tags and the passing check of "a". */
#define FAILOVER PAIR "end pg-a; " LEAD(P, "b") PROMOTE_B
/* Script for the members "a" and "b" with services that are defined in configuration files. Each
 * service names its leader key and its member in its metadata. */
#define FILES                                                                                      \
    "reg n1 lead 1 master " P "/leader a; reg n2 lead 2 master /" P "/leader b; "                  \
    "session pg-a n1; session pg-b n2; "
/* Like FILES, with both member keys. "a" holds the lock. */
#define CONFIRMED                                                                                  \
    FILES "member " P "/members/a pg-a 1 primary; member " P "/members/b pg-b 2;" LEAD(P, "a")
/* The lock moves from "a" to "b", and then the agent of "b" leaves. */
#define B_LEADS_AND_LEAVES "end pg-a;" LEAD(P, "b") "ask - 2; gone n2; "
#define A_FAILS "check n1 serfHealth critical; "
/* Like PAIR behind a load balancer. The sessions are on the server s1, and the instances on s2. */
#define BALANCED                                                                                   \
    "server s1 1; server s2 2; server s3 3; session pg-a s1; session pg-b s1; reg s2 pg/a 1 "      \
    "master;"                                                                                      \
    "check s2 pg/a passing; reg s2 pg/b 2 replica; check s2 pg/b passing;"                         \
    "member " P "/members/a pg-a 1 primary; member " P "/members/b pg-b 2;" LEAD(P, "a")
/* The server s2 fails, and both members go on renewing their sessions. */
#define S2_FAILS "check s2 serfHealth critical; keep s2 pg/a pg-a 1; keep s2 pg/b pg-b 1; "
#define S2_GONE "on;" BALANCED S2_FAILS "gone s2; "

static struct script {
    const char *name, *text;
} scripts[] = {
    /* The cases from the table in docs/reference/primary-name.md. */
    {"former primary cannot reach the servers",
     "on;" FAILOVER "ask master 2; ask primary 2; ask MASTER 2; ask - 12; flags n1 pg/a o"},
    {"former primary frozen with its session alive",
     "on;" PAIR "del " P "/leader;" LEAD(P, "b") PROMOTE_B "ask master 2; flags n1 pg/a lo"},
    {"holder not yet promoted",
     "on;" PAIR "end pg-a;" LEAD(P, "b") "ask master -; ask replica 2;" PROMOTE_B "ask master 2"},
    {"holder stopped", "on;" FAILOVER "check n2 pg/b critical; ask master -; dereg n2 pg/b;"
                       "ask master -"},
    {"holder's host dead", "on;" PAIR A_FAILS "ask master -"},
    {"holder renews, gossip blocked",
     "on;" PAIR "reg n1 other 9 master;" A_FAILS "keep n1 pg/a pg-a 1; ask master 1; ask - 12;"
     "keep n1 pg/a pg-a 0; ask master -"},
    {"failsafe mode", "on;" PAIR "end pg-a; end pg-b; ask master 1; flags n1 pg/a -"},
    {"failsafe mode, agent dead",
     "on;" PAIR "end pg-a;" A_FAILS "keep n1 pg/a pg-a 1; ask master -"},
    {"pause, key deleted", "on;" PAIR "del " P "/leader; ask master 1"},
    {"pause, second node promoted by hand",
     "on;" PAIR PROMOTE_B "ask master 1; flags n2 pg/b lo; flags n1 pg/a lh"},
    {"key without a session", "on;" PAIR PROMOTE_B "del " P "/leader; put " P "/leader b;"
                              "ask master 12"},
    {"value and session disagree", "on;" PAIR PROMOTE_B "put " P "/leader b; ask master 12"},
    {"older snapshot restored",
     "on;" PAIR PROMOTE_B "save; end pg-a;" LEAD(P, "b") "ask master 2; restore; ask master 1"},
    {"one scope in two namespaces",
     "on;" FAILOVER JOIN("other/pg", "c", "3", "master") JOIN("other/pg", "d", "4", "master")
         LEAD("other/pg", "d") "ask master 24"},
    {"two scopes with one service name",
     "on;" FAILOVER "reg n3 PG/c 3 master; session PG-c n3; member service/PG/members/c PG-c 3;"
     "reg n4 PG/d 4 master; session PG-d n4; member service/PG/members/d PG-d 4;"
     "lock service/PG/leader PG-c c; ask master 23"},
    {"Citus", "on;" JOIN(P "/0", "a", "1", "master") JOIN(P "/0", "b", "2", "master")
                  JOIN(P "/12", "c", "3", "master") JOIN(P "/12", "d", "4", "master")
                      LEAD(P "/0", "a") LEAD(P "/12", "d") "ask master 14"},
    {"standby cluster with the same scope",
     "on;" PAIR JOIN("dr/pg", "c", "3", "standby-leader") JOIN("dr/pg", "d", "4", "standby-leader")
         LEAD("dr/pg", "d") "ask master 1; ask standby-leader 4"},
    {"all members share one agent",
     "on; reg n1 pg/a 1 master; reg n1 pg/b 2 master; session pg-a n1; session pg-b n1;"
     "member " P "/members/a pg-a 1; member " P "/members/b pg-b 2;" LEAD(P, "b") "ask master 2"},
    {"service_tags contains primary",
     "on;" PAIR "reg n2 pg/b 2 primary,replica; ask primary 1; ask master 1; ask replica 2"},
    {"holder left tagged replica", "on;" FAILOVER "reg n2 pg/b 2 replica; ask master -"},
    {"session and instance on different nodes",
     "on;" JOIN(P, "b", "2", "master") "reg n1 pg/a 1 master; session pg-a n2;"
                                       "member " P "/members/a pg-a 1;" LEAD(
                                           P, "b") "ask master 2; flags n1 pg/a loRx"},
    {"no holder between two holders", "on;" FAILOVER "ask master 2; del " P "/leader;"
                                      "ask master 12"},

    /* How the link (the "tie") between a service instance and a Patroni member is made and
     * ended. */
    {"other tags are not affected", "on;" PAIR "reg n2 pg/b 2 eu,master; ask master 1; ask eu 2"},
    {"the member key comes first",
     "on; session pg-a n1; reg n1 x 9 x; member " P "/members/a pg-a 1; reg n1 pg/a 1 master;"
     "flags n1 pg/a l"},
    {"conn_url differs", "on; reg n1 pg/a 1 master; session pg-a n1;"
                         "member " P "/members/a pg-a 7; flags n1 pg/a untied"},
    {"the prefix does not end with the scope",
     "on;" JOIN("service/xpg", "a", "1", "master")
         JOIN(P "/x1", "b", "2", "master") "flags n1 pg/a untied; flags n2 pg/b untied"},
    {"names with slashes",
     "on; reg n1 e/pg/members/a 1 master; session e/pg-members/a n1;"
     "member s/e/pg/members/members/a e/pg-members/a 1; flags n1 e/pg/members/a l"},
    {"a new address ends the tie", "on;" FAILOVER "reg n1 pg/a 5 master; ask master 25"},
    {"removal ends the tie", "on;" FAILOVER "dereg n1; flags n1 pg/a untied;"
                             "reg n1 pg/a 1 master; ask master 12"},
    {"a new match replaces the tie",
     "on;" FAILOVER "session pg-a#2 n1; member new/pg/members/a pg-a#2 1; ask master 12;"
     "flags n1 pg/a l"},
    {"two live matches cancel the tie",
     "on;" PAIR PROMOTE_B "member new/pg/members/b pg-b 2; flags n2 pg/b untied; ask master 12"},
    {"consecutive writes to the leader key",
     "on;" FAILOVER "del " P "/leader; put " P "/leader x;" LEAD(P, "b") "ask master 2"},
    {"a member has two sessions",
     "on;" PAIR PROMOTE_B "del " P "/leader; session pg-b#2 n2; lock " P "/leader pg-b#2 b;"
     "ask master 2"},
    {"a member has moved to another host",
     "on;" PAIR "end pg-a;" JOIN(P, "a", "3", "master") LEAD(P, "a") "ask master 3"},
    {"an untrusted key neither ties nor cancels",
     "on;" PAIR PROMOTE_B "rogue evil/pg/members/b pg-b 2; ask master 1; end pg-a;"
     "session pg-a#2 n1; rogue evil/pg/members/a pg-a#2 1; lock evil/pg/leader pg-b b;"
     "reg n1 pg/a 1 master,x; ask master 12; save; restore; ask master 12"},

    /* When the lock holder stays in DNS ("is kept") although its node's serfHealth is critical. */
    {"maintenance still counts",
     "on;" PAIR A_FAILS "keep n1 pg/a pg-a 1; check n1 pg/a critical; ask master -"},
    {"only the holder is kept",
     "on;" PAIR "check n2 serfHealth critical; keep n2 pg/b pg-b 1; ask replica -"},
    {"each failure needs its own renewal",
     "on;" PAIR A_FAILS "keep n1 pg/a pg-a 1; check n1 serfHealth passing;" A_FAILS "ask master -"},
    {"keeping ends with the lock",
     "on;" PAIR A_FAILS "keep n1 pg/a pg-a 1; del " P "/leader; ask master -"},
    {"a restore ends keeping",
     "on;" PAIR A_FAILS "keep n1 pg/a pg-a 1; save; restore; ask master -"},

    /* When the holder stays in DNS ("is excused") although its check gets no response. */
    {"silent: the holder needs a renewal",
     "on;" RUNNING "silent n1 pg/a; ask master -; renewed n1 pg/a pg-a 1; ask master 1;"
     "silent n1 pg/a 8009; ask master 1; renewed n1 pg/a pg-a 0; ask master -"},
    {"silent: each failure needs its own renewal",
     "on;" RUNNING A_SILENT "check n1 pg/a passing; silent n1 pg/a; ask master -"},
    {"silent: a pause replaces the renewal",
     "on;" RUNNING PAUSE "silent n1 pg/a; ask master 1; renewed n1 pg/a pg-a 0; ask master 1;"
     "put " P "/config {}; ask master -;" PAUSE "ask master 1; end pg-a; ask master -"},
    {"silent: the name ends with the lock",
     "on;" RUNNING PAUSE A_SILENT "del " P "/leader; ask - 2"},
    {"silent: the member key must report a leader",
     "on;" RUNNING PAUSE A_SILENT "member " P "/members/a pg-a 1; ask master -"},
    {"silent: a replica's registration is not excused",
     "on;" RUNNING PAUSE "reg n1 pg/a 1 replica;" A_SILENT "silent n2 pg/b; ask - -"},
    {"silent: a response counts until the check passes",
     "on;" RUNNING PAUSE A_SILENT "denies n1 pg/a; ask master -;" A_SILENT "ask master -;"
     "check n1 pg/a passing; silent n1 pg/a; ask master 1"},
    {"silent: a check that has not run is not excused",
     "on;" RUNNING PAUSE "check n1 pg/a critical; ask master -"},
    {"silent: a dead host is not named in a pause",
     "on;" RUNNING PAUSE "silent n1 pg/a;" A_FAILS "ask master -"},
    {"silent: maintenance mode counts",
     "on;" RUNNING PAUSE A_SILENT "check n1 _service_maintenance:pg/a critical; ask master -;"
     "check n1 _service_maintenance:pg/a passing; ask master 1;"
     "check n1 _node_maintenance critical; ask master -"},
    {"silent: other instances on the node are not excused",
     "on;" RUNNING PAUSE "reg n1 pg/x 9 master; silent n1 pg/x;" A_SILENT A_FAILS
     "keep n1 pg/a pg-a 1; ask master 1; check n1 serfHealth passing; ask master 1"},
    {"silent: a restore needs a new renewal", "on;" RUNNING A_SILENT "save; restore; ask master -"},
    {"silent: only a check of the member's API is excused", "on;" FILES LEAD(P, "a") PAUSE
     "member " P "/members/a pg-a 1 primary; silent n1 lead;"
     "ask - 1; silent n1 lead 6432; ask - -; silent n1 lead; ask - 1; denies n1 lead; ask - -"},
    {"silent: a check of this machine asks the member's API",
     "on;" CONFIRMED PAUSE
     "silent n1 lead 8008 0.0.0.0; ask - 1; silent n1 lead 8008 [::]; ask - 1;"
     "silent n1 lead 8008 localhost; ask - 1; silent n1 lead 8009 0.0.0.0; ask - -"},
    {"silent: a check of another host does not",
     "on;" CONFIRMED PAUSE
     "silent n1 lead 8008 10.0.0.2; ask - -; silent n1 lead 8008 127.0.0.2; ask - -"},
    {"silent: the unspecified address is another host at the level of 0.9.0",
     "previous; on;" CONFIRMED PAUSE "silent n1 lead; ask - 1; silent n1 lead 8008 [::]; ask - -;"
     "silent n1 lead 8008 0.0.0.0; ask - -; upgrade;"
     "put " P "/config {\"pause\":true,\"ttl\":9}; ask - 1"},
    {"silent: nothing is excused at the level of 0.8.0",
     "old; on;" RUNNING PAUSE "silent n1 pg/a; ask master -"},

    /* Services from configuration files, which declare their leader key and member in their
     * metadata. */
    {"declared: the holder alone",
     "on;" FILES
     "ask - 12;" LEAD(P, "a") "ask master 1; ask - 1; end pg-a; ask - 12;" LEAD(P, "b") "ask - 2"},
    {"declared: a mistyped member hides nobody",
     "on;" FILES "reg n1 lead 1 master " P "/leader A;" LEAD(P, "a") "ask - 12"},
    {"declared: a mistyped key hides nobody",
     "on;" FILES "reg n1 lead 1 master " P "/leder a;" LEAD(P, "a") "ask - 12"},
    {"declared: the same member on every host",
     "on;" FILES "reg n2 lead 2 master " P "/leader a;" LEAD(P, "a") "ask - 1"},
    {"declared: the metadata is removed",
     "on;" FILES LEAD(P, "a") "reg n2 lead 2 master; ask - 12"},
    {"declared: the holder is kept",
     "on;" FILES LEAD(P, "a") A_FAILS "ask - -; keep n1 lead pg-a 1; ask - 1"},
    {"declared: the holder leads once it is promoted",
     "on;" FILES LEAD(P, "a") "member " P "/members/a pg-a 1; flags n1 lead dlh;"
                              "member " P "/members/a pg-a 1 primary; flags n1 lead dlhL"},
    {"confirmed: a former primary stays omitted after the holder's agent has left",
     "on;" CONFIRMED B_LEADS_AND_LEAVES "ask - -; reg n1 lead 1 master,x " P "/leader a; ask - -;"
     "save; restore; ask - -; end pg-b; ask - 1"},
    {"confirmed: it returns at the level of 0.9.0",
     "previous; on;" CONFIRMED B_LEADS_AND_LEAVES "ask - 1; flags n1 lead d"},
    {"confirmed: a member key from before the rise counts",
     "previous; on;" CONFIRMED "flags n2 lead dlo; upgrade;" B_LEADS_AND_LEAVES "ask - -"},
    {"confirmed: a holder with a typing error is named alone",
     "on;" CONFIRMED "reg n2 lead 2 master " P "/leader B; end pg-a;" LEAD(P, "b") "ask - 2"},
    {"confirmed: a changed declaration needs its own confirmation",
     "on;" CONFIRMED B_LEADS_AND_LEAVES "reg n1 lead 1 master " P "/leader x; ask - 1"},
    {"confirmed: a renamed holder keeps its name",
     "on;" CONFIRMED "end pg-a; session pg-c n1; member " P
     "/members/c pg-c 1 primary;" LEAD(P, "c") "ask - 1"},
    {"confirmed: a holder whose session is on another node keeps its name",
     "on;" CONFIRMED "end pg-a; session pg-a#2 n3; lock " P "/leader pg-a#2 a; ask - 1"},

    /* Patroni behind a load balancer. */
    {"balancer: a former primary is omitted",
     "on;" BALANCED
     "end pg-a;" LEAD(P, "b") "reg s3 pg/b 2 master; ask master 2; flags s2 pg/a oR"},
    {"balancer: every copy of the holder is named",
     "on;" BALANCED "reg s3 pg/a 1 replica; end pg-a; session pg-a#2 s3; member " P
     "/members/a pg-a#2 1 primary;"
     "lock " P "/leader pg-a#2 a; ask master 1; flags s2 pg/a lhLR; flags s3 pg/a lhLRx"},
    {"balancer: the holder is named although its key may no longer tie its copies",
     "on;" BALANCED "reg s1 pg/a 1 replica; local " P "/members/a pg-a 1 primary; ask master 1"},
    {"balancer: a copy that arrives after the member key has expired",
     "on;" BALANCED "end pg-a;" LEAD(P, "b") "reg s3 pg/a 1 master; ask master -"},
    {"balancer: permission for one instance does not reach other nodes",
     "on; reg n1 pg/a 1 master; session pg-a n2; session pg-b n2; local evil/pg/members/a pg-a 1;"
     "lock evil/pg/leader pg-b b; ask master 1; save; restore; ask master 1"},
    {"balancer: permission for a former instance does not reach Patroni's on the same server",
     "on;" BALANCED "session pg-a#2 s2; local evil/pg/members/a pg-a#2 1; flags s2 pg/a lhLR;"
     "end pg-a;" LEAD(P, "b") "reg s2 pg/a 1 master,x; ask master -"},
    {"permission for one instance ties that instance",
     "on; reg n1 x/a 1 master; session x-a n1; local s/x/members/a x-a 1; flags n1 x/a l"},
    {"balancer: permission for another service does not reach other nodes",
     "on; reg n1 x/a 1 master; session x-a n2; member evil/x/members/a x-a 1; flags n1 x/a untied"},
    {"balancer: members keep their names while they renew",
     "on;" BALANCED "check s2 serfHealth critical; ask - -;" S2_FAILS "ask master 1; ask replica 2;"
     "gone s2; ask master 1; ask replica 2; flags s2 pg/a untied; flags s2-removed pg/a lhkLRm;"
     "pruned s2-removed 1; gone s2-removed; ask master 1; keep s2-removed pg/a pg-a 0; ask master "
     "-"},
    {"balancer: a removed server's instance waits for a renewal",
     "on;" BALANCED "left s2; ask - -; keep s2-removed pg/a pg-a 1; ask - 1"},
    {"balancer: a moved instance ends with its session",
     S2_GONE "end pg-a; ask - 2; pruned s2-removed 0; gone s2-removed; pruned s2-removed 1;"
             "flags s2-removed pg/a untied; ask - 2; end pg-b; gone s2-removed; flags s2-removed "
             "pg/b untied"},
    {"balancer: a moved instance ends with its role", S2_GONE
     "del " P "/leader; ask master -;" LEAD(P, "b") "member " P "/members/b pg-b 2 primary;"
                                                    "keep s2-removed pg/b pg-b 1; ask replica -; "
                                                    "keep s2-removed pg/a pg-a 1; ask master -"},
    {"balancer: a returning server replaces the moved instance once its check passes", S2_GONE
     "agent s2 2; check s2 serfHealth critical; reg s2 pg/a 1 master; check s2 pg/a critical;"
     "server s2 2; ask master 1; pruned s2-removed 1; check s2 pg/a passing;"
     "flags s2-removed pg/a lhLRxm; gone s2-removed; flags s2-removed pg/a untied; ask master 1"},
    {"balancer: gossip reports a new server with the old name",
     "on;" BALANCED S2_FAILS "server s2 7; ask master 1; ask replica 2"},
    {"balancer: a new server with the old name registers itself",
     "on;" BALANCED S2_FAILS "agent s2 7; flags s2 pg/a untied; ask master 1"},
    {"balancer: a transaction removes an instance and replaces its node",
     "on;" BALANCED S2_FAILS "swap s2 pg/a; ask master -; ask replica 2"},
    {"balancer: only the holder is moved despite its check",
     "on;" BALANCED "check s2 pg/a critical; check s2 pg/b critical;" S2_FAILS "gone s2; ask - 1"},
    {"balancer: a holder that has denied its role is not moved",
     "on;" BALANCED "denies s2 pg/a; ask master -;" S2_FAILS "gone s2; ask master -; ask - 2"},
    {"balancer: an instance in maintenance is not moved",
     "on;" BALANCED "check s2 _service_maintenance:pg/a critical;" S2_FAILS
     "gone s2; flags s2-removed pg/a untied"},
    {"balancer: a real node is not used as a substitute",
     "on; agent s2-removed 9;" BALANCED S2_FAILS "gone s2; ask - -; flags s2-removed pg/a untied"},
    {"balancer: a backup keeps a moved instance",
     S2_GONE "save; dereg s2-removed; restore; keep s2-removed pg/a pg-a 1; ask master 1"},

    /* The member's own agent leaves. */
    {"leave: members keep their names once they have renewed",
     "on;" RUNNING "gone n1; gone n2; ask - -; keep n1-removed pg/a pg-a 1; ask - 1;"
     "keep n2-removed pg/b pg-b 1; ask master 1; ask replica 2; pruned n1-removed 1"},
    {"leave: a new agent changes nothing until Patroni registers",
     A_LEFT "agent n1 7; check n1 serfHealth passing; ask master 1; pruned n1-removed 1;"
            "reg n1 pg/a 1 master; check n1 pg/a passing; ask master 1; pruned n1-removed 0;"
            "gone n1-removed; ask master 1"},
    {"leave: a new registration that Patroni fails replaces the moved instance",
     "on;" B_RETURNS "ask replica 2; denies n3 pg/b; ask replica -; pruned n2-removed 0"},
    {"leave: only a passing one does at the level of 0.9.0",
     "previous; on;" B_RETURNS "denies n3 pg/b; ask replica 2; pruned n2-removed 1"},
    {"leave: a switchover ends the moved instance",
     A_LEFT "del " P "/leader; ask master -;" LEAD(P, "b") PROMOTE_B
     "keep n1-removed pg/a pg-a 1; ask master 2; member " P "/members/a pg-a 1; ask - 2;"
     "pruned n1-removed 0"},
    {"leave: the moved instance ends with the session",
     A_LEFT "end pg-a; ask master -; pruned n1-removed 0"},
    {"leave: the moved instance ends with its node",
     A_LEFT "left n1-removed; ask master -; flags n1-removed pg/a untied"},
    {"leave: a node in maintenance mode loses its instances",
     "on;" RUNNING "check n1 _node_maintenance critical; gone n1; flags n1-removed pg/a untied"},
    {"leave: a holder that has denied its role is not moved",
     "on;" RUNNING "denies n1 pg/a; gone n1; flags n1-removed pg/a untied"},
    {"leave: a failing replica is not moved",
     "on;" RUNNING "check n2 pg/b critical; gone n2; flags n2-removed pg/b untied"},
    {"leave: nothing is moved if the sessions end",
     "on;" RUNNING "left n1; flags n1-removed pg/a untied"},
    {"leave: nothing is moved if another agent takes the node",
     "on; agent n1 1;" RUNNING A_FAILS "agent n1 7; flags n1-removed pg/a untied"},
    {"leave: nothing is moved at the level of 0.8.0",
     "old; on;" RUNNING "gone n1; flags n1-removed pg/a untied"},

    {"connect_address has no port", "on; noport;" FAILOVER "ask master 2"},

    /* Ties of nodes that the leader has removed. */
    {"a tie survives its node", "on;" FAILOVER "gone n1; day 1; day 31; save; restore;"
                                "reg n1 pg/a 1 master; ask master 2"},
    {"a tie survives its node and an older backup",
     "on;" FAILOVER "put " P "/initialize 7300000000000000001; save; gone n1; restore;"
     "reg n1 pg/a 1 master; ask master 2"},
    {"a tie survives a node that left",
     "on;" FAILOVER "left n1; reg n1 pg/a 1 master; ask master 2"},
    {"a remembered tie expires",
     "on;" FAILOVER "gone n1; day 1; day 32; reg n1 pg/a 1 master; ask master 12"},
    {"a remembered tie is for one address",
     "on;" FAILOVER "gone n1; reg n1 pg/a 5 master; ask master 25"},
    {"a remembered tie is used once", "on;" FAILOVER "gone n1; reg n1 pg/a 1 master; dereg n1;"
                                      "reg n1 pg/a 1 master; ask master 12"},
    {"the oldest remembered tie gives way",
     "on;" FAILOVER "gone n1; times 4096 reg n3 pg/% 3 x; "
     "times 4096 session pg-% n3; times 4096 member ns%/pg/members/% pg-% 3;"
     "times 4096 end pg-%; gone n3; reg n3 pg/7 3 x; flags n3 pg/7 -; reg n1 pg/a 1 master; ask "
     "master 12"},

    /* Limits. */
    {"declared ties are limited, and leave room for Patroni's own",
     "on; times 65 reg n9 i% 9 x " P "/leader m; flags n9 i64 d; flags n9 i65 untied;" FAILOVER
     "ask master 2"},

    /* Turning the primary_follows_lock rule on and off. */
    {"off: as Consul", FAILOVER "ask master 12; flags n2 pg/b untied"},
    {"registered before the rule", PAIR PROMOTE_B "ask master 12; on; ask master 1; off;"
                                                  "ask master 12; flags n1 pg/a untied"},
    {"a backup keeps a tie that has outlived its session",
     "on;" FAILOVER "save; dereg n1; restore; ask master 2"},
    {"a backup from before the rule", PAIR PROMOTE_B "save; on; restore; ask master 1"},
    {"a backup restored while the rule is off", "on;" FAILOVER "save; off; restore; ask master 12"},
};

struct run {
    struct store *store;
    struct dns_config config;
    struct dns_resolver *cached, *plain;
    struct dns_zone *cached_zone, *plain_zone;
    struct buffer command, log, backup;
    uint64_t record_count;
    uint64_t index;
    bool no_port;
    char *words[8];
};

static struct store *store_in_memory(void)
{
    const struct store_options options = {.bytes_max = DNS_FIXTURE_STORE_BYTES,
                                          .derive = catalog_derive};
    struct store *store;
    struct errmsg err;

    assert_int_equal(store_open(&options, &store, &err), 0);
    return store;
}

static struct slice word(const struct run *run, size_t at)
{
    return dns_fixture_slice(run->words[at]);
}

static bool is(const struct run *run, const char *verb)
{
    return strcmp(run->words[0], verb) == 0;
}

static void apply_in(struct store_txn *txn, uint64_t index, struct slice command)
{
    struct command_result result;

    assert_int_equal(command_apply(txn, 1, index, command, NULL, &result), 0);
    if (!result.ok) {
        fail_msg("command %d was refused: %s", (int)index, result.error.text);
    }
}

static void commit(struct store_txn *txn)
{
    assert_int_equal(store_write_commit(txn), 0);
    store_changes_free(txn);
}

static void run_apply(struct run *run)
{
    struct store_txn txn;

    store_write_begin(run->store, &txn);
    apply_in(&txn, ++run->index, buffer_slice(&run->command));
    commit(&txn);
    buffer_put_string(&run->log, buffer_slice(&run->command));
    buffer_clear(&run->command);
}

static struct uuid session_id(struct slice name)
{
    const uint64_t hash = hash_slice(HASH_INITIAL, name);
    struct uuid id = {{0}};

    memcpy(id.bytes, &hash, sizeof(hash));
    return id;
}

/* --- commands --- */

static void encode_node(struct run *run, struct catalog_registration *registration,
                        struct slice node)
{
    registration->node = (struct catalog_node){.name = node, .address = SLICE_LITERAL("10.9.9.9")};
    registration->skip_node_update = true;
    command_encode_register(&run->command, registration);
}

static void encode_reg(struct run *run)
{
    struct buffer tags = {0}, meta = {0};
    char address[32], pairs[256] = "";

    for (char *comma = strchr(run->words[4], ','); comma != NULL; comma = strchr(comma, ',')) {
        *comma = ' ';
    }
    if (run->words[5] != NULL) {
        (void)snprintf(pairs, sizeof(pairs), PRIMARY_META_KEY " %s " PRIMARY_META_MEMBER " %s",
                       run->words[5], run->words[6]);
    }
    (void)snprintf(address, sizeof(address), "10.0.0.%s", run->words[3]);
    encode_node(
        run,
        &(struct catalog_registration){.has_service = true,
                                       .service = {.id = word(run, 2),
                                                   .name = SLICE_LITERAL("pg"),
                                                   .address = slice_from_text(address),
                                                   .port = run->no_port ? 0 : 5432,
                                                   .tags = dns_fixture_list(&tags, run->words[4]),
                                                   .meta = dns_fixture_list(&meta, pairs)}},
        word(run, 1));
    buffer_deinit(&tags);
    buffer_deinit(&meta);
}

static void add_check(struct buffer *checks, const struct catalog_check *check)
{
    struct buffer record = {0};

    catalog_check_encode(&record, check);
    buffer_put_string(checks, buffer_slice(&record));
    buffer_deinit(&record);
}

static void encode_one_check(struct run *run, const struct catalog_check *check)
{
    struct buffer checks = {0};

    add_check(&checks, check);
    encode_node(run,
                &(struct catalog_registration){.check_count = 1, .checks = buffer_slice(&checks)},
                word(run, 1));
    buffer_deinit(&checks);
}

static void encode_check(struct run *run)
{
    const bool of_service = strncmp(run->words[2], "pg/", 3) == 0;
    char id[64];

    (void)snprintf(id, sizeof(id), "%s%s", of_service ? "service:" : "", run->words[2]);
    struct catalog_check check = {.id = slice_from_text(id), .status = word(run, 3)};

    if (strstr(id, "pg/") != NULL) {
        check.service_id = slice_from_text(strstr(id, "pg/"));
    }
    encode_one_check(run, &check);
}

static void encode_failure(struct run *run)
{
    char id[64], output[128] = "HTTP GET http://127.0.0.1:8008/primary: 503  Output: ";

    (void)snprintf(id, sizeof(id), "service:%s", run->words[2]);
    if (is(run, "silent")) {
        (void)snprintf(output, sizeof(output), "Get \"http://%s:%s/primary\": EOF",
                       run->words[4] == NULL ? "127.0.0.1" : run->words[4],
                       run->words[3] == NULL ? "8008" : run->words[3]);
    }
    encode_one_check(run, &(struct catalog_check){.id = slice_from_text(id),
                                                  .status = SLICE_LITERAL("critical"),
                                                  .type = SLICE_LITERAL("http"),
                                                  .output = slice_from_text(output),
                                                  .service_id = word(run, 2)});
}

/* Encodes the arrival of a server through gossip, or the registration of a node by its agent. */
static void encode_arrival(struct run *run, bool server)
{
    char id[] = "00000000-0000-0000-0000-000000000000";
    struct catalog_registration registration = {.node = {.id = slice_from_text(id),
                                                         .name = word(run, 1),
                                                         .address = SLICE_LITERAL("10.9.9.9")}};
    struct buffer checks = {0};

    id[0] = run->words[2][0];
    if (!server) {
        command_encode_register(&run->command, &registration);
        return;
    }
    add_check(&checks, &(struct catalog_check){.id = SLICE_LITERAL(CATALOG_SERF_CHECK_ID),
                                               .status = SLICE_LITERAL("passing")});
    registration.has_service = true;
    registration.service.name = SLICE_LITERAL(CATALOG_CONSUL_SERVICE_ID);
    registration.check_count = 1;
    registration.checks = buffer_slice(&checks);
    command_encode_member(&run->command, CATALOG_MEMBER_ALIVE, &registration);
    buffer_deinit(&checks);
}

static void encode_swap(struct run *run)
{
    struct buffer ops = {0};

    txn_op_encode(&ops, &(struct txn_op){.kind = TXN_SERVICE,
                                         .verb = TXN_DELETE,
                                         .service = {.node = word(run, 1),
                                                     .id = word(run, 2),
                                                     .name = SLICE_LITERAL("pg")}});
    txn_op_encode(
        &ops, &(struct txn_op){.kind = TXN_NODE,
                               .verb = TXN_SET,
                               .node = {.id = SLICE_LITERAL("f0000000-0000-0000-0000-000000000000"),
                                        .name = word(run, 1),
                                        .address = SLICE_LITERAL("10.9.9.9")}});
    command_encode_txn(&run->command, buffer_slice(&ops));
    buffer_deinit(&ops);
}

/* Encodes the removal of a member. Returns true if the leader would find nothing to do. */
static bool encode_departure(struct run *run, enum catalog_member_status status)
{
    struct catalog_registration registration = {0};
    struct store_txn txn;

    store_read_begin(run->store, &txn);
    assert_true(catalog_node_find(&txn, word(run, 1), &registration.node));
    command_encode_member(&run->command, status, &registration);
    const bool current = catalog_member_is_current(&txn, status, &registration);

    assert_int_equal(store_read_end(&txn), 0);
    return current;
}

static void encode_session(struct run *run)
{
    encode_node(run, &(struct catalog_registration){0}, word(run, 2));
    run_apply(run);
    command_encode_session_create(
        &run->command, &(struct session){.id = session_id(word(run, 1)),
                                         .name = {run->words[1], strcspn(run->words[1], "#")},
                                         .node = word(run, 2),
                                         .behavior = SESSION_DELETE,
                                         .ttl = SLICE_LITERAL("15s"),
                                         .ttl_ms = 15000});
}

static void encode_member(struct run *run, enum lock_trust trust)
{
    const struct uuid id = session_id(word(run, 2));
    char value[256];

    (void)snprintf(value, sizeof(value),
                   "{\"conn_url\":\"postgres://10.0.0.%s%s/postgres\",\"state\":\"running\","
                   "\"api_url\":\"http://127.0.0.1:8008/patroni\",\"role\":\"%s\"}",
                   run->words[3], run->no_port ? "" : ":5432",
                   run->words[4] == NULL ? "replica" : run->words[4]);
    command_encode_lock(&run->command, word(run, 1), slice_from_text(value), 0, &id, trust);
}

static void encode_keep(struct run *run)
{
    struct catalog_check check;
    struct store_txn txn;
    char id[64] = CATALOG_SERF_CHECK_ID;

    if (is(run, "renewed")) {
        (void)snprintf(id, sizeof(id), "service:%s", run->words[2]);
    }
    store_read_begin(run->store, &txn);
    assert_true(catalog_check_find(&txn, word(run, 1), slice_from_text(id), &check));
    command_encode_primary_keep(&run->command,
                                &(struct primary_keep){.node = word(run, 1),
                                                       .service_id = word(run, 2),
                                                       .session = session_id(word(run, 3)),
                                                       .check_index = check.modify_index,
                                                       .kept = run->words[4][0] == '1',
                                                       .of_checks = is(run, "renewed")});
    assert_int_equal(store_read_end(&txn), 0);
}

static void encode_restore(struct run *run)
{
    const struct uuid id = {{(uint8_t)run->index}};

    command_encode_restore(&run->command, COMMAND_RESTORE_BEGIN, &id, SLICE_EMPTY, 0);
    run_apply(run);
    command_encode_restore(&run->command, COMMAND_RESTORE_ADD, &id, buffer_slice(&run->backup), 0);
    run_apply(run);
    command_encode_restore(&run->command, COMMAND_RESTORE_FINISH, &id, SLICE_EMPTY,
                           run->record_count);
}

static void run_save(struct run *run)
{
    struct store_txn txn;
    struct store_scan scan;
    struct slice key, value;

    store_read_begin(run->store, &txn);
    for (enum store_table table = STORE_INDEX; table < STORE_TABLE_COUNT; table++) {
        store_scan_begin(&scan, &txn, table, SLICE_EMPTY);
        while (restore_takes(table) && store_scan_next(&scan, &key, &value)) {
            restore_record_put(&run->backup, table, key, value);
            run->record_count++;
        }
        store_scan_end(&scan);
    }
    assert_int_equal(store_read_end(&txn), 0);
}

/* --- expectations --- */

/* Returns a new store that models a client agent's DNS mirror. It holds the instances of the
 * service "pg" in the form in which a server would send them to that agent. */
static struct store *mirror_of(struct store_txn *txn, bool legacy)
{
    struct store *mirror = store_in_memory();
    struct buffer checks = {0}, sent = {0}, command = {0};
    struct catalog_health health = {0};
    struct catalog_service service;
    struct catalog_node node;
    struct catalog_scan scan;
    struct feed_record record;
    struct store_txn into;

    catalog_instances_begin(&scan, txn, SLICE_LITERAL("pg"));
    while (catalog_instances_next(&scan, &service, &node)) {
        const size_t start = buffer_string_begin(&sent);

        feed_record_read(txn, &health, &node, &service, false, &checks, &record);
        if (legacy) {
            feed_legacy_encode(&sent, &record);
        } else {
            feed_record_encode(&sent, &record);
        }
        buffer_string_end(&sent, start);
    }
    catalog_scan_end(&scan);
    store_write_begin(mirror, &into);
    for (struct reader it = reader_from(buffer_slice(&sent)); !reader_done(&it);) {
        assert_true(feed_record_next(&it, &record));
        buffer_clear(&command);
        command_encode_register(&command, &record.registration);
        apply_in(&into, 1, buffer_slice(&command));
        feed_record_store(&into, 1, &record);
    }
    commit(&into);
    catalog_health_deinit(&health);
    buffer_deinit(&checks);
    buffer_deinit(&sent);
    buffer_deinit(&command);
    return mirror;
}

/* Sends a query, and writes the last digits of the addresses in the response to `hosts`. */
static void resolve(struct dns_resolver *resolver, struct dns_zone *zone, struct store *store,
                    const char *tag, char hosts[16])
{
    static uint8_t response[DNS_MESSAGE_BYTES_MAX];
    uint8_t query[DNS_UDP_BYTES_DEFAULT];
    struct buffer text = {0};
    struct store_txn txn;
    char question[64];
    uint64_t seed = 1;
    size_t count = 0;

    (void)snprintf(question, sizeof(question), "%s%spg.service.consul A", tag[0] == '-' ? "" : tag,
                   tag[0] == '-' ? "" : ".");
    const size_t size = dns_fixture_query(question, 0, query, sizeof(query));

    store_read_begin(store, &txn);
    if (resolver->cache != NULL) {
        dns_cache_renew(resolver->cache, &txn);
    }
    dns_fixture_print(response,
                      dns_resolver_respond(resolver, zone, &txn, query, size, true,
                                           DNS_FIXTURE_NOW_S, &seed, response, sizeof(response)),
                      &text);
    assert_int_equal(store_read_end(&txn), 0);
    assert_null(strstr(text.data, "SERVFAIL"));
    strcpy(hosts, "-");
    for (const char *at = text.data; (at = strstr(at, "10.0.0.")) != NULL; at++) {
        hosts[count++] = at[strlen("10.0.0.")];
        hosts[count] = '\0';
    }
    buffer_deinit(&text);
}

static void run_query(struct run *run)
{
    char plain[16], cached[16], mirrored[16];
    struct store_txn txn;

    resolve(run->plain, run->plain_zone, run->store, run->words[1], plain);
    resolve(run->cached, run->cached_zone, run->store, run->words[1], cached);
    for (int legacy = 0; legacy <= 1; legacy++) {
        store_read_begin(run->store, &txn);
        struct store *mirror = mirror_of(&txn, legacy);

        assert_int_equal(store_read_end(&txn), 0);
        resolve(run->plain, run->plain_zone, mirror, run->words[1], mirrored);
        store_close(mirror);
        if (strcmp(plain, run->words[2]) != 0 || strcmp(cached, plain) != 0 ||
            strcmp(mirrored, plain) != 0) {
            fail_msg("ask %s %s: store %s, cache %s, mirror %s, legacy %d", run->words[1],
                     run->words[2], plain, cached, mirrored, legacy);
        }
    }
}

static void run_flags(struct run *run)
{
    /* In the order of enum primary_flag. The flags that only repeat the tags are left out. */
    static const char letters[] = "dlhokL..Rxm";
    char found[sizeof(letters)] = "untied";
    struct primary_tie tie;
    struct store_txn txn;

    store_read_begin(run->store, &txn);
    if (primary_tie_find(&txn, word(run, 1), word(run, 2), &tie)) {
        memset(found, 0, sizeof(found));
        found[0] = '-';
        for (size_t bit = 0, count = 0; letters[bit] != '\0'; bit++) {
            if ((tie.flags >> bit & 1) != 0 && letters[bit] != '.') {
                found[count++] = letters[bit];
            }
        }
    }
    assert_int_equal(store_read_end(&txn), 0);
    assert_string_equal(found, run->words[3]);
}

/* --- scripts --- */

static void run_encode(struct run *run)
{
    const struct uuid id = session_id(word(run, is(run, "end") ? 1 : 2));

    if (is(run, "on") || is(run, "off")) {
        command_encode_primary_switch(&run->command, is(run, "on"));
    } else if (is(run, "reg")) {
        encode_reg(run);
    } else if (is(run, "dereg")) {
        command_encode_deregister(&run->command, word(run, 1), word(run, 2), SLICE_EMPTY);
    } else if (is(run, "check")) {
        encode_check(run);
    } else if (is(run, "session")) {
        encode_session(run);
    } else if (is(run, "end")) {
        command_encode_session_destroy(&run->command, &id, SLICE_EMPTY);
    } else if (is(run, "member") || is(run, "rogue")) {
        encode_member(run, is(run, "rogue") ? LOCK_UNTRUSTED : LOCK_TRUSTED);
    } else if (is(run, "local")) {
        encode_member(run, LOCK_TRUSTED_LOCALLY);
    } else if (is(run, "server") || is(run, "agent")) {
        encode_arrival(run, is(run, "server"));
    } else if (is(run, "gone") || is(run, "left")) {
        (void)encode_departure(run, is(run, "gone") ? CATALOG_MEMBER_GONE : CATALOG_MEMBER_REMOVED);
    } else if (is(run, "swap")) {
        encode_swap(run);
    } else if (is(run, "day")) {
        command_encode_primary_expire(&run->command, strtoull(run->words[1], NULL, 10) * 86400000);
    } else if (is(run, "upgrade")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_MAX);
    } else if (is(run, "old")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_0_8);
    } else if (is(run, "previous")) {
        command_encode_feature_level(&run->command, FEATURE_LEVEL_0_9);
    } else if (is(run, "lock")) {
        command_encode_kv(&run->command, COMMAND_KV_LOCK, word(run, 1), word(run, 3), 0, 0, &id);
    } else if (is(run, "put") || is(run, "del")) {
        command_encode_kv(&run->command, is(run, "put") ? COMMAND_KV_SET : COMMAND_KV_DELETE,
                          word(run, 1), word(run, 2), 0, 0, NULL);
    } else if (is(run, "silent") || is(run, "denies")) {
        encode_failure(run);
    } else if (is(run, "keep") || is(run, "renewed")) {
        encode_keep(run);
    } else {
        assert_string_equal(run->words[0], "restore");
        encode_restore(run);
    }
}

static void run_split(struct run *run, char *step)
{
    for (size_t i = 0; i < sizeof(run->words) / sizeof(run->words[0]); i++) {
        run->words[i] = strtok_r(step, " ", &step);
    }
}

static void run_repeat(struct run *run, unsigned long count, const char *pattern)
{
    struct buffer step = {0};

    for (unsigned long i = 1; i <= count; i++) {
        buffer_clear(&step);
        for (const char *c = pattern; *c != '\0'; c++) {
            if (*c == '%') {
                buffer_printf(&step, "%lu", i);
            } else {
                buffer_append_char(&step, *c);
            }
        }
        buffer_append_char(&step, '\0');
        run_split(run, step.data);
        run_encode(run);
        run_apply(run);
    }
    buffer_deinit(&step);
}

static void run_step(struct run *run, char *step)
{
    char hosts[16];

    step += strspn(step, " ");
    if (strncmp(step, "times ", strlen("times ")) == 0) {
        const unsigned long count = strtoul(step + strlen("times "), &step, 10);

        run_repeat(run, count, step);
        return;
    }
    run_split(run, step);
    if (is(run, "noport")) {
        run->no_port = true;
    } else if (is(run, "pruned")) {
        assert_int_equal(encode_departure(run, CATALOG_MEMBER_GONE), run->words[2][0] == '1');
        buffer_clear(&run->command);
    } else if (is(run, "ask")) {
        run_query(run);
    } else if (is(run, "flags")) {
        run_flags(run);
    } else if (is(run, "save")) {
        run_save(run);
    } else {
        run_encode(run);
        run_apply(run);
        /* Query twice, because a service is cached on its second query. The script's next command
         * then has to invalidate the cached service. */
        resolve(run->cached, run->cached_zone, run->store, "-", hosts);
        resolve(run->cached, run->cached_zone, run->store, "-", hosts);
    }
}

/* Applies the script's whole log to a second store in one transaction, and checks that the state is
 * the same. Real servers split the log into batches in different ways, which must not affect the
 * state. */
static void expect_same_in_one_batch(struct run *run)
{
    struct store *other = store_in_memory();
    struct reader it = reader_from(buffer_slice(&run->log));
    struct store_txn txn;
    uint64_t batched, single;

    store_write_begin(other, &txn);
    for (uint64_t index = 1; !reader_done(&it); index++) {
        apply_in(&txn, index, reader_string(&it));
    }
    batched = store_checksum(&txn);
    commit(&txn);
    store_close(other);
    store_read_begin(run->store, &txn);
    single = store_checksum(&txn);
    assert_int_equal(store_read_end(&txn), 0);
    assert_int_equal(batched, single);
}

static void run_script(void **state)
{
    const struct script *script = *state;
    struct run run = {.store = store_in_memory(),
                      .config = {.domain = "consul", .datacenter = "dc1"},
                      .cached = dns_resolver_new(),
                      .plain = dns_resolver_new()};
    char *text = strdup(script->text);
    char *rest = text;

    run.cached->cache = dns_cache_new();
    run.cached_zone = dns_zone_new(&run.config);
    run.plain_zone = dns_zone_new(&run.config);
    if (strncmp(text, "old;", strlen("old;")) != 0 &&
        strncmp(text, "previous;", strlen("previous;")) != 0) {
        run_step(&run, (char[]){"upgrade"});
    }
    for (char *step; (step = strtok_r(rest, ";", &rest)) != NULL;) {
        run_step(&run, step);
    }
    expect_same_in_one_batch(&run);
    free(text);
    dns_zone_free(run.cached_zone);
    dns_zone_free(run.plain_zone);
    dns_cache_free(run.cached->cache);
    dns_resolver_free(run.cached);
    dns_resolver_free(run.plain);
    buffer_deinit(&run.command);
    buffer_deinit(&run.log);
    buffer_deinit(&run.backup);
    store_close(run.store);
}

static void conn_url_is_read_as_patroni_reads_it(void **state)
{
    static const struct {
        const char *value, *host; /* `host` is NULL if the value has no URL. */
        uint32_t port;
    } cases[] = {
        {"{\"conn_url\": \"postgres://db1:5432/postgres\"}", "db1", 5432},
        {"{\"conn_url\":\"postgres://u:p@DB1:5432?x=/\"}", "DB1", 5432},
        {"{\"conn_url\":\"postgres://[fd00::1]:5432/postgres\"}", "fd00::1", 5432},
        {"{\"a\":\"\\\"}\",\"b\":[1,{}],\"conn_url\":\"postgres://db1:5432\"}", "db1", 5432},
        {"{\"tags\":{\"conn_url\":\"postgres://db1:5432/\"}}", NULL, 0},
        {"{\"a\":\"conn_url\",\"postgres://db1:5432/\":1}", NULL, 0},
        {"{\"conn_url\":\"postgres://db1:15432/postgres\"}", "db1", 15432},
        {"{\"conn_url\":\"postgres://db1:1005432/postgres\"}", "db1:1005432", PATRONI_NO_PORT},
        {"{\"conn_url\":\"postgres://db1/postgres\"}", "db1", PATRONI_NO_PORT},
        {"{\"conn_url\":\"postgres://10.0.0.1/postgres\"}", "10.0.0.1", PATRONI_NO_PORT},
        {"{\"conn_url\":\"postgres://[fd00::1]/postgres\"}", "fd00::1", PATRONI_NO_PORT},
        {"{\"conn_url\":\"postgres://db1:5432/\\", NULL, 0},
        {"{\"conn_url\":\"postgres://db1:5432/caf\\u00e9\"}", "db1", 5432},
        {"{\"conn_url\":\"postgres://db1:5432/\",\"tags\":{\"cut", "db1", 5432},
        {"{junk,\"conn_url\":\"postgres://db1:5432/\"}", NULL, 0},
        {"", NULL, 0},
    };

    (void)state;
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct slice host;
        uint32_t port;
        const bool found = patroni_member_endpoint(slice_from_text(cases[i].value), &host, &port);

        if (found != (cases[i].host != NULL) ||
            (found &&
             (!slice_equal(host, slice_from_text(cases[i].host)) || port != cases[i].port))) {
            fail_msg("%s", cases[i].value);
        }
    }
}

int main(int argc, char **argv)
{
    enum { COUNT = sizeof(scripts) / sizeof(scripts[0]) };
    struct CMUnitTest tests[COUNT + 1] = {cmocka_unit_test(conn_url_is_read_as_patroni_reads_it)};

    for (size_t i = 0; i < COUNT; i++) {
        tests[i + 1] = (struct CMUnitTest){
            .name = scripts[i].name, .test_func = run_script, .initial_state = &scripts[i]};
    }
    return RUN_TESTS(argc, argv, tests, NULL, NULL);
}
