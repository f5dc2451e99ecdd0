/* A model of early failover (docs/reference/early-failover.md) for the Spin model checker. It has
 * a primary, two replicas, Patroni's sync key and one delayed write to that key. The session may
 * end at any moment, so safety does not depend on the probes. Any replica may be out of reach.
 *
 * Invariant: a promoted replica has every commit that the old primary has acknowledged.
 *
 * -DKEEP_INDEX leaves out the new index of the sync key. -DQUORUM permits quorum commit. Each of
 * them must break the invariant. */

#define COMMITS_MAX 2
#define WRITES_MAX 3

/* A set of replicas is a bit mask. */
#define HAS(set, replica) (((set) >> (replica) & 1) != 0)

/* Proconsul */
bool locked = true; /* The old primary holds the leader lock. */
byte key_standbys = 0, key_index = 0;

/* The primary's check-and-set of the sync key, while it is in transit */
bool in_transit, accepted;
byte write_standbys, write_index;

/* PostgreSQL. A replica has the first `received` commits. */
byte required = 0; /* synchronous_standby_names */
byte written = 0, acknowledged = 0, received[2];
bool demoted = false;
bool follows[2] = true;
byte promoted = 2; /* a replica, or 2 for none */

#define CAUGHT_UP(set) \
    ((!HAS(set, 0) || received[0] == written) && (!HAS(set, 1) || received[1] == written))
#ifdef QUORUM
#define CONFIRMED (required == 0 || (HAS(required, 0) && received[0] == written) || \
                                    (HAS(required, 1) && received[1] == written))
#else
#define CONFIRMED CAUGHT_UP(required)
#endif
#define CHECK assert(promoted == 2 || received[promoted] >= acknowledged)

active proctype postgresql()
{
end:
    do
    :: d_step { !demoted && written < COMMITS_MAX -> written++ }
    :: d_step { !demoted && follows[0] -> received[0] = written }
    :: d_step { !demoted && follows[1] -> received[1] = written }
    :: d_step { !demoted && CONFIRMED -> acknowledged = written; CHECK }
    od
}

inline write_key(standbys)
{
    d_step { write_standbys = standbys; write_index = seen_index; in_transit = true };
    !in_transit
}

/* The old primary's Patroni. A standby leaves the key before it leaves the settings. It enters the
 * key only after it is in the settings and has caught up. */
active proctype patroni()
{
    byte seen_standbys, seen_index, wanted;
    bool seen_lock;

end:
    do
    :: key_index < WRITES_MAX ->
        d_step { seen_standbys = key_standbys; seen_index = key_index; seen_lock = locked };
        select(wanted : 0 .. 3);
        if
        :: !seen_lock -> demoted = true; break
        :: seen_lock && (seen_standbys & ~wanted) != 0 ->
            write_key(seen_standbys & wanted);
            if
            :: accepted -> required = wanted
            :: else
            fi
        :: seen_lock && (seen_standbys & ~wanted) == 0 ->
            required = wanted;
            if
            :: wanted != seen_standbys && CAUGHT_UP(wanted) -> write_key(wanted)
            :: skip
            fi
        fi
    od
}

active proctype proconsul()
{
end:
    do
    :: d_step {
        in_transit ->
        accepted = write_index == key_index;
        if
        :: accepted -> key_standbys = write_standbys; key_index++
        :: else
        fi;
        in_transit = false
    }
    :: d_step {
        locked && key_standbys != 0 -> locked = false;
#ifndef KEEP_INDEX
        key_index++
#endif
    }
    od
}

/* A replica that finds the lock free and itself in the key is promoted some time later. With
 * quorum commit, it first checks that the other replica in the key is not ahead. */
active [2] proctype replica()
{
    byte self = _pid % 2;

end:
    !locked && HAS(key_standbys, self);
#ifdef QUORUM
end_behind:
    !HAS(key_standbys, 1 - self) || received[self] >= received[1 - self];
#endif
end_beaten:
    d_step { promoted == 2 -> follows[self] = false; promoted = self; CHECK }
}
