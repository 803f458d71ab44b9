// The parameters that an operator has given the plugin, such as `--param field=/version`.
#ifndef MKS_PARAMETERS_H
#define MKS_PARAMETERS_H

#include <stddef.h>

// Returns a copy of a parameter's value that ends in a zero byte, or NULL if the parameter is not set. Unless `size`
// is NULL, it gets the size of the value, which may have zero bytes of its own.
char *mks_parameter(const char *name, size_t *size);

// Makes `const char *check(void)` run before the plugin is installed. It returns NULL, or what the operator must
// correct. It must read every parameter that the plugin knows, because nodes refuse all others.
#define MKS_CHECK_PARAMETERS(check)                                                                            \
  __attribute__((export_name("my-key-store:parameters/configured@0.1.0#check"))) void *mks_run_check(void) {   \
    return mks_check_result(check());                                                                          \
  }

// Encodes the result of a check for the node. Only MKS_CHECK_PARAMETERS needs it.
void *mks_check_result(const char *refusal);

#endif
