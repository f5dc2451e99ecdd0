/* Tests that the primary's name follows Patroni's leader lock (docs/reference/primary-name.md).
 * Most cases are scripts, in the language that tests/unit/support/primary_script.h describes. */

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "server/state/patroni/patroni.h"
#include "tests/unit/support/primary_script.h"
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
#define A_OVERDUE "on;" RUNNING "timely n1 pg/a pg-a 0; "
#define TIMES_16(text)                                                                             \
    text text text text text text text text text text text text text text text text
#define PADDING "\"x\":\"" TIMES_16(TIMES_16("12345678")) "\","
/* The key of "a" has its api_url beyond the first 2048 bytes. */
#define LONG_MEMBER                                                                                \
    "lock " P "/members/a pg-a {\"conn_url\":\"postgres://10.0.0.1:5432/p\","                      \
    "\"state\":\"running\",\"role\":\"primary\"," PADDING                                          \
    "\"api_url\":\"http://127.0.0.1:8008/patroni\"}; "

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
                              "ask master 1"},
    {"value and session disagree", "on;" PAIR PROMOTE_B "put " P "/leader b; ask master 1"},
    {"older snapshot restored",
     "on;" PAIR PROMOTE_B "save; end pg-a;" LEAD(P, "b") "ask master 2; restore; ask master 2"},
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
                                      "ask master 2"},
    {"a former primary returns with the lock",
     "on;" FAILOVER "del " P "/leader; session pg-a#2 n1; member " P "/members/a pg-a#2 1 primary;"
     "reg n1 pg/a 1 master,x; ask master 2; lock " P "/leader pg-a#2 a; ask master 1;"
     "del " P "/leader; ask master 1"},
    {"a demotion ends the omission",
     "on;" FAILOVER "del " P "/leader; reg n1 pg/a 1 replica; flags n1 pg/a -"},
    {"a replica that is promoted while the lock is free is not superseded",
     "on;" PAIR "del " P "/leader;" PROMOTE_B "ask master 12"},
    {"an omission survives a backup and the removal of its node",
     "on;" FAILOVER "del " P "/leader; save; restore; ask master 2; gone n1;"
     "reg n1 pg/a 1 master; ask master 2"},
    {"a holder decides again about the omission on a removed node",
     "on;" FAILOVER "gone n1; journal; reg n1 pg/a 1 master; noted primary-omitted - b"},
    {"the journal names no earlier holder for a removed node",
     "on;" FAILOVER "gone n1; del " P
     "/leader; journal; reg n1 pg/a 1 master; noted primary-omitted - -"},
    {"the journal takes a replica's tag for a demotion",
     "on;" RUNNING "end pg-a; lock " P "/leader pg-b b; del " P "/leader; journal;"
     "reg n1 pg/a 1 replica; noted primary-admitted - -"},
    {"a free lock ends an omission at the level of 1.2.0",
     "stable; on;" FAILOVER "del " P
     "/leader; ask master 12; upgrade;" LEAD(P, "b") "del " P "/leader; ask master 2"},

    /* A holder that has stopped renewing its session. */
    {"overdue: omitted until it renews", A_OVERDUE
     "ask master -; reg n1 pg/a 1 master,x; ask master -; timely n1 pg/a pg-a 1; ask master 1"},
    {"overdue: omitted after its lock has expired, until it has a new one",
     A_OVERDUE "end pg-a; ask master -; session pg-a#2 n1; member " P "/members/a pg-a#2 1 primary;"
               "ask master -; lock " P "/leader pg-a#2 a; ask master 1"},
    {"overdue: a finding about another session is ignored",
     "on;" RUNNING "timely n1 pg/a pg-b 0; ask master 1"},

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
     "reg n1 pg/a 1 master,x; ask master 1; save; restore; ask master 1"},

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
    {"silent: the node's and the instance's address stand for a host name",
     "on; api db1;" CONFIRMED PAUSE "silent n1 lead 8008 10.0.0.1; ask - 1;"
     "silent n1 lead 8008 10.9.9.9; ask - 1;"
     "silent n1 lead 8009 10.0.0.1; ask - -; silent n1 lead 8008 10.0.0.2; ask - -"},
    {"silent: they do not stand for another address",
     "on; api 10.0.0.7;" CONFIRMED PAUSE "silent n1 lead 8008 10.0.0.1; ask - -"},
    {"silent: nor for a host name at the level of 1.2.0",
     "stable; on; api db1;" CONFIRMED PAUSE "silent n1 lead 8008 10.0.0.1; ask - -"},
    {"silent: only the beginning of a long member key is read",
     "on;" CONFIRMED PAUSE LONG_MEMBER "silent n1 lead; ask - -"},
    {"silent: all of it is read at the level of 1.2.0",
     "stable; on;" CONFIRMED PAUSE LONG_MEMBER "silent n1 lead; ask - 1"},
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
     "ask - 12;" LEAD(P, "a") "ask master 1; ask - 1; end pg-a; ask - 1;" LEAD(P, "b") "ask - 2"},
    {"declared: only a replica's response ends the omission while the lock is free",
     "on;" CONFIRMED "del " P "/leader; silent n2 lead; flags n2 lead dlo; denies n2 lead;"
     "flags n2 lead dlo; replica n2 lead; flags n2 lead dl;" LEAD(P, "a") "flags n2 lead dlo"},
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
     "save; restore; ask - -; end pg-b; ask - -"},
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
    {"balancer: a transaction replaces a node only once",
     "on;" BALANCED S2_FAILS "flip s2 new; check s2 serfHealth passing; ask - 129"},
    {"balancer: it does so each time at the level of 1.2.0",
     "stable; on;" BALANCED S2_FAILS "flip s2 new; check s2 serfHealth passing; ask - 12"},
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
     S2_GONE "save; restore; keep s2-removed pg/a pg-a 1; ask master 1"},
    {"balancer: a backup brings a moved instance back at the level of 0.9.0",
     "previous;" S2_GONE
     "save; dereg s2-removed; restore; keep s2-removed pg/a pg-a 1; ask master 1"},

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

static void run_script(void **state)
{
    const struct script *script = *state;

    primary_script_run(script->text);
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
