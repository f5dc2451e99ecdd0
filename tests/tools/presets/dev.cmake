# The quickest build, for everyday work and the default tests. It is not optimized, and its debug
# information has line numbers but no variables.
include(${CMAKE_CURRENT_LIST_DIR}/common.cmake)
set(CMAKE_BUILD_TYPE Dev CACHE STRING "")
set(CMAKE_C_FLAGS_DEV "-O0 -g1 -pipe" CACHE STRING "")

# With the default linker, linking the test programs takes a third of the build.
find_program(MOLD mold)
if(MOLD)
  set(CMAKE_EXE_LINKER_FLAGS -fuse-ld=mold CACHE STRING "")
endif()
