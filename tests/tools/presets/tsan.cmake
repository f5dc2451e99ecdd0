# A build with ThreadSanitizer.
include(${CMAKE_CURRENT_LIST_DIR}/dev.cmake)
set(PROCONSUL_SANITIZE thread CACHE STRING "")
