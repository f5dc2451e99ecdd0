/* Replays the file of logs in the argument at each feature level whose rules the linked release
 * has. Prints the lowest and the highest level (u8), and then each level's outcomes (u16). */

#include <stdio.h>

#include "tests/compatibility/replay.h"

int main(int argc, char **argv)
{
    struct buffer logs = {0}, out = {0};

    if (argc != 2 || !replay_read_file(argv[1], &logs)) {
        (void)fprintf(stderr, "usage: outcomes LOGS.gz\n");
        return 2;
    }
    buffer_put_u8(&out, FEATURE_LEVEL_REPLAY_MIN);
    buffer_put_u8(&out, FEATURE_LEVEL_MAX);
    for (enum feature_level level = FEATURE_LEVEL_REPLAY_MIN; level <= FEATURE_LEVEL_MAX; level++) {
        struct replay replay;

        replay_open(&replay, buffer_slice(&logs), level, FEATURE_LEVEL_MAX);
        while (replay_next(&replay)) {
            buffer_put_u16(&out, replay.outcome);
        }
        replay_close(&replay);
    }
    return out.failed || fwrite(out.data, out.size, 1, stdout) != 1;
}
