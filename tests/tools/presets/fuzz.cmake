# The fuzz targets. libFuzzer is a part of clang.
include(${CMAKE_CURRENT_LIST_DIR}/asan.cmake)
set(CMAKE_C_COMPILER clang CACHE STRING "")
set(PROCONSUL_FUZZ ON CACHE BOOL "")
