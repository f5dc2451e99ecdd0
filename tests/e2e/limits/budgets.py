"""The limits on the memory that a server spends on its peers."""

# BUDGET_PEER_BYTES_MAX and BUDGET_TOTAL_BYTES_MAX, each with BUDGET_TINY_EXTRA_BYTES
PEER_MIB, TOTAL_MIB = 128, 224
ANONYMOUS_MIB = 128  # BUDGET_ANONYMOUS_BYTES_MAX with BUDGET_RESERVES_BYTES_MAX
NO_CREDENTIAL_MIB = 192  # BUDGET_CONNS_BYTES_MAX
# Buffers that grow side by side leave free blocks in the heap, which no budget counts.
HEAP_FACTOR = 1.3
REFUSAL = "they hold too much memory"


def peak_mib(server):
    with open("/proc/%d/maps" % server.process.pid, encoding="ascii") as file:
        # AddressSanitizer keeps freed memory in quarantine, so only the refusals can be checked.
        return 0 if "asan" in file.read() else server.memory_mib("VmHWM")
