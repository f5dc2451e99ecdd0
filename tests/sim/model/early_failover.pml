/* A model of early failover (docs/reference/early-failover.md) for the Spin model checker. It has
 * a primary, two replicas, Patroni's sync key and one delayed write to that key. Once the fence has
 * been observed, the session may end at any moment, so safety does not depend on the probes of the
 * ports. Any replica may be out of reach.
 *
 * Patroni may restart, reads the key again after each write, and takes a free lock again.
 * All servers may restart. They then keep only the record that says for which key and lock the
 * rule was armed, however old it is, and take it for an observation. The lock may end at once, as
 * after a power cut.
 *
 * Invariant: a promoted replica has every commit that the old primary has acknowledged.
 *
 * Each of these macros changes the model. check.sh lists the results.
 *   KEEP_INDEX    The early end does not give the sync key a new index.
 *   QUORUM        The cluster uses quorum commit.
 *   OLD_PATRONI   A restart of Patroni clears synchronous_standby_names, as before 3.1.2.
 *   NO_WAIT       A lock that the primary has taken again may end early at once.
 *   LATE_ADDITION A write that adds a standby may land after Patroni has given up on it. A write
 *                 that removes a standby always may.
 *   ANY_LOCK      The record also holds for a later lock of the same session.
 *   TTL_ONLY      There is no early failover. */

#define COMMITS_MAX 1
#define WRITES_MAX 4

/* A set of replicas is a bit mask. */
#define HAS(set, replica) (((set) >> (replica) & 1) != 0)
#define NOBODY 2

/* Proconsul */
bool locked = true; /* The old primary holds the leader lock. */
byte key_standbys = 0, key_index = 0;
bool observed; /* The fence was observed for the current key and session. */
bool retaken;  /* The primary has taken the lock again less than a TTL ago. */
bool recorded; /* The stored record says that the rule is armed for the current key and lock. */

/* The primary's check-and-set of the sync key, while it is in transit */
bool in_transit, accepted;
byte write_standbys, write_index;

/* Patroni assumes that none of these steps lasts as long as the TTL. */
bool retaking;   /* The primary has taken the free lock, and has yet to read the keys again. */
byte candidates; /* the number of replicas that have decided to take the lock */

/* PostgreSQL. A replica has the first `received` commits. */
byte required = 0; /* synchronous_standby_names */
byte written = 0, acknowledged = 0, received[2];
bool stopped = false;
byte promoted = NOBODY;

#define CAUGHT_UP(set) \
    ((!HAS(set, 0) || received[0] == written) && (!HAS(set, 1) || received[1] == written))
#ifdef QUORUM
#define CONFIRMED (required == 0 || (HAS(required, 0) && received[0] == written) || \
                                    (HAS(required, 1) && received[1] == written))
#else
#define CONFIRMED CAUGHT_UP(required)
#endif
#define CHECK assert(promoted == NOBODY || received[promoted] >= acknowledged)

active proctype postgresql()
{
end:
    do
    :: d_step { !stopped && written < COMMITS_MAX -> written++ }
    :: d_step { !stopped && promoted != 0 -> received[0] = written }
    :: d_step { !stopped && promoted != 1 -> received[1] = written }
    :: d_step { !stopped && CONFIRMED -> acknowledged = written; CHECK }
    od
}

#ifdef LATE_ADDITION
#define MAY_TIME_OUT true
#else
#define MAY_TIME_OUT ((write_standbys & ~seen_standbys) == 0)
#endif

/* The response to a write has no index, so Patroni reads the key again. It can thus learn the
 * index of an early end without seeing that the lock is gone. A failure ends the cycle. */
inline write_key(standbys)
{
    d_step { !in_transit -> write_standbys = standbys; write_index = seen_index; in_transit = true };
    if
    :: d_step { !in_transit && accepted -> seen_standbys = key_standbys; seen_index = key_index }
    :: !in_transit || MAY_TIME_OUT -> goto end_cycle
    fi
}

/* The old primary's Patroni. A standby leaves the key before it leaves the settings. It enters the
 * key only after it is in the settings and has caught up. */
active proctype patroni()
{
    byte seen_standbys, seen_index, wanted;

end_cycle:
    atomic { key_index < WRITES_MAX -> seen_standbys = 0; seen_index = 0; wanted = 0 };
    if
    :: d_step { locked -> seen_standbys = key_standbys; seen_index = key_index }
    /* After taking the lock, Patroni reads the keys, but does not test the lock again. */
    :: d_step {
           !locked && promoted == NOBODY -> locked = true; retaken = true; retaking = true;
#ifndef ANY_LOCK
           recorded = false
#endif
       };
       d_step { seen_standbys = key_standbys; seen_index = key_index; retaking = false }
    /* It gives the lock up between two cycles, and keeps its session. */
    :: d_step { locked && !in_transit && candidates == 0 -> locked = false }; goto end_cycle
    /* Patroni restarts, and has yet to create its new session. */
    :: skip ->
#ifdef OLD_PATRONI
       required = 0;
#endif
       goto end_cycle
    /* The host dies, or Patroni demotes PostgreSQL. */
    :: stopped = true; goto done
    fi;
    select(wanted : 0 .. 3);
    if
    :: (seen_standbys & ~wanted) != 0 -> write_key(seen_standbys & wanted)
    :: else
    fi;
    if
    :: required = wanted
    :: goto end_cycle /* A restart can interrupt the cycle. */
    fi;
    if
    :: wanted != seen_standbys && CAUGHT_UP(wanted) -> write_key(wanted)
    :: skip
    fi;
    goto end_cycle;
done:
    skip
}

active proctype proconsul()
{
end:
    do
    :: d_step {
        in_transit ->
        accepted = write_index == key_index;
        if
        :: accepted -> key_standbys = write_standbys; key_index++; observed = false; recorded = false
        :: else
        fi;
        in_transit = false
    }
    /* The TTL expires. */
    :: d_step { locked && stopped && candidates == 0 -> locked = false }
#ifndef TTL_ONLY
    :: d_step {
        locked && !stopped && key_standbys != 0 && (key_standbys & ~required) == 0 ->
        observed = true
    }
    :: d_step { locked && observed && !retaken -> recorded = true }
    /* All servers restart. They remember a retaken lock only if they could record it in time. */
    :: d_step { locked && recorded -> observed = true; retaken = false }
#ifdef NO_WAIT
    :: retaken = false
#else
    :: d_step { candidates == 0 && !retaking -> retaken = false }
#endif
    :: d_step {
        locked && observed && !retaken -> locked = false; observed = false;
#ifndef KEEP_INDEX
        key_index++; recorded = false
#endif
    }
#endif
    od
}

#ifdef QUORUM
#define NOT_BEHIND (!HAS(key_standbys, 1 - self) || received[self] >= received[1 - self])
#else
#define NOT_BEHIND true
#endif

/* A replica that finds the lock free and itself in the key tries to take the lock some time later,
 * and does not test the key again. With quorum commit, it first checks that the other replica in
 * the key is not ahead. */
active [2] proctype replica()
{
    byte self = _pid % 2;

end:
    do
    :: d_step {
           !locked && promoted == NOBODY && HAS(key_standbys, self) && NOT_BEHIND -> candidates++
       };
       d_step {
           candidates--;
           if
           :: !locked && promoted == NOBODY -> promoted = self; CHECK
           :: else
           fi
       }
    od
}
