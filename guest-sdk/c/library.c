// A minimal C library for plugins. It provides the functions that the generated bindings and the compiler call.
//
// `malloc` is a bump allocator, and `free` reclaims only the most recent block. That is sufficient, because a node
// creates a new plugin instance for every call.

#include <mks_parameters.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum {
  PAGE_BYTES = 65536,
  // The strictest alignment of any type. Each block is preceded by a header of this many bytes that stores its size.
  ALIGNMENT = 16,
};

// The end of the static data, defined by the linker.
extern unsigned char __heap_base;
// The start and end address of the most recent block, or 0 before the first allocation.
static uintptr_t last, end;

static size_t *size_of(uintptr_t block) { return (size_t *)(block - ALIGNMENT); }

// Records `size` bytes at `block` as the most recent block, and grows the memory if necessary.
static void *place(uintptr_t block, size_t size) {
  if (size > UINTPTR_MAX - block - PAGE_BYTES) mks_fail("out of memory");
  uintptr_t there = __builtin_wasm_memory_size(0) * PAGE_BYTES;
  if (block + size > there) {
    size_t pages = (block + size - there + PAGE_BYTES - 1) / PAGE_BYTES;
    if (__builtin_wasm_memory_grow(0, pages) == SIZE_MAX) mks_fail("out of memory");
  }
  *size_of(block) = size;
  last = block;
  end = block + size;
  return (void *)block;
}

void *malloc(size_t size) {
  uintptr_t from = last ? end : (uintptr_t)&__heap_base;
  uintptr_t block = (from + ALIGNMENT + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
  return place(block, size);
}

void *calloc(size_t count, size_t size) {
  size_t bytes;
  if (__builtin_mul_overflow(count, size, &bytes)) mks_fail("out of memory");
  return memset(malloc(bytes), 0, bytes);
}

void *realloc(void *block, size_t size) {
  if (!block) return malloc(size);
  if ((uintptr_t)block == last) return place(last, size);
  size_t old = *size_of((uintptr_t)block);
  return memcpy(malloc(size), block, old < size ? old : size);
}

// Ignores any pointer but the most recent block. The bindings also free pointers that were never allocated, such as
// string literals.
void free(void *block) {
  if (block && (uintptr_t)block == last) end = last - ALIGNMENT;
}

// Writes the message between marker bytes and traps. The host scans the memory for the markers.
void mks_fail(const char *message) {
  static char text[1024];
  static const char begin[] = "\x01mks-panic\x02";
  size_t start = sizeof begin - 1, size = strlen(message), capacity = sizeof text - start - 1;
  if (size > capacity) size = capacity;
  memcpy(text, begin, start);
  memcpy(text + start, message, size);
  text[start + size] = 3;
  // Prevents the compiler from removing the writes to `text` as dead stores.
  __asm__ volatile("" : : "r"(text) : "memory");
  __builtin_trap();
}

// The `print` function of author.wit. A plugin that never prints does not import it.
__attribute__((import_module("my-key-store:author/debug@0.1.0"), import_name("print"))) void host_print(
    const char *line, size_t size);

void mks_print(const char *line) { host_print(line, strlen(line)); }

// An option<list<u8>> or a result<_, string>, as the canonical ABI stores it.
typedef struct {
  uint8_t has_bytes;
  const char *bytes;
  size_t size;
} optional_bytes;

// The `get` function of parameters.wit. A plugin that reads no parameter does not import it.
__attribute__((import_module("my-key-store:parameters/parameters@0.1.0"), import_name("get"))) void mks_host_get(
    const char *name, size_t size, optional_bytes *value);

char *mks_parameter(const char *name, size_t *size) {
  optional_bytes value;
  mks_host_get(name, strlen(name), &value);
  if (size) *size = value.has_bytes ? value.size : 0;
  return value.has_bytes ? memcpy(calloc(value.size + 1, 1), value.bytes, value.size) : NULL;
}

void *mks_check_result(const char *refusal) {
  static optional_bytes result;
  result = (optional_bytes){refusal != NULL, refusal, refusal ? strlen(refusal) : 0};
  return &result;
}

void abort(void) { mks_fail("abort() was called"); }

// These builtins compile to the WebAssembly instructions memory.copy and memory.fill.
void *memcpy(void *restrict to, const void *restrict from, size_t size) { return __builtin_memcpy(to, from, size); }

void *memmove(void *to, const void *from, size_t size) { return __builtin_memmove(to, from, size); }

void *memset(void *to, int byte, size_t size) { return __builtin_memset(to, byte, size); }

int memcmp(const void *a, const void *b, size_t size) {
  const unsigned char *left = a, *right = b;
  for (size_t i = 0; i < size; i++) {
    if (left[i] != right[i]) return left[i] < right[i] ? -1 : 1;
  }
  return 0;
}

size_t strlen(const char *text) {
  size_t size = 0;
  while (text[size]) size++;
  return size;
}
