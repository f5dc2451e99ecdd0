# The optimized program that users run. Its debug information has line numbers but no variables,
# which shortens the build and does not change the code.
include(${CMAKE_CURRENT_LIST_DIR}/common.cmake)
set(CMAKE_BUILD_TYPE Release CACHE STRING "")
set(PROCONSUL_DEBUG_INFO -g1 CACHE STRING "")
