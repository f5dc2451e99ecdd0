# A build that counts executed lines, for tests/tools/coverage.
include(${CMAKE_CURRENT_LIST_DIR}/dev.cmake)
set(PROCONSUL_COVERAGE ON CACHE BOOL "")
