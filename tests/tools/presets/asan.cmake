# A build with AddressSanitizer and UndefinedBehaviorSanitizer.
include(${CMAKE_CURRENT_LIST_DIR}/dev.cmake)
set(PROCONSUL_SANITIZE address,undefined CACHE STRING "")
