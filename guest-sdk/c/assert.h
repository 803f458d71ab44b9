// The <assert.h> for plugins. A failed assertion traps, with the location and the condition as its message.
#undef assert
#ifdef NDEBUG
#define assert(condition) ((void)0)
#else
#include <stdlib.h>
#define MKS_TEXT_OF(line) #line
#define MKS_TEXT(line) MKS_TEXT_OF(line)
#define assert(condition) ((condition) ? (void)0 : mks_fail(__FILE__ ":" MKS_TEXT(__LINE__) ": assertion failed: " #condition))
#endif
