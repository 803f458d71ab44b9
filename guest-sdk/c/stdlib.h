// The subset of <stdlib.h> that is available to plugins. A plugin has no files, clock or environment.
#ifndef MKS_STDLIB_H
#define MKS_STDLIB_H

#include <stddef.h>

// Allocations are aligned for every type and are never NULL. If memory runs out, the plugin traps and the node keeps
// all versions.
void *malloc(size_t size);
void *calloc(size_t count, size_t size);
void *realloc(void *block, size_t size);
void free(void *block);

// Aborts the call with a trap, which leaves the conflict unresolved. `mks plugin check` and the node's log show the
// message.
_Noreturn void mks_fail(const char *message);
_Noreturn void abort(void);

// Prints a line in `mks plugin check`, `compare` and `bench`. On a node, the call has no effect.
void mks_print(const char *line);

#endif
