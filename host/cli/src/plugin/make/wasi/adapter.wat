;; WASI preview 1 without a system: each answer follows from the arguments of the plugin's call.
;;
;; These are the fields of a module. mod.rs adds the wrappers of the plugin's exports, and the buffer of a line.
;; An adapter has no memory of its own, so all its state is in globals. Addresses are those of the plugin's memory.

(import "env" "memory" (memory 0))
(import "my-key-store:author/debug@0.1.0" "print" (func $print (param $text i32) (param $length i32)))

(global $SUCCESS i32 (i32.const 0))
(global $EBADF i32 (i32.const 8))
(global $EINVAL i32 (i32.const 28))
(global $ENOTSUP i32 (i32.const 58))

;; --- calls of the plugin ---------------------------------------------------------------------------------------------

;; The context of a data type's `update`. In `sample`, $node is the seed. In other calls, all four are zero.
(global $node (mut i64) (i64.const 0))
(global $incarnation (mut i64) (i64.const 0))
(global $counter (mut i64) (i64.const 0))
(global $now (mut i64) (i64.const 0))

(func $begin_call (param $node i64) (param $incarnation i64) (param $counter i64) (param $now i64)
  (global.set $node (local.get $node))
  (global.set $incarnation (local.get $incarnation))
  (global.set $counter (local.get $counter))
  (global.set $now (local.get $now))
  (global.set $draws (i64.const 0))
  (if (i64.ne (i64.or (local.get $node) (local.get $now)) (i64.const 0)) (then (call $scatter_monotonic_clock)))
  ;; The upper 48 bits of a timestamp are Unix milliseconds.
  (global.set $wall_ns (i64.mul (i64.shr_u (local.get $now) (i64.const 16)) (i64.const 1_000_000))))

;; Prints a last line that has no line break.
(func $end_call
  (if (global.get $line_length) (then (call $print_line))))

(func (export "proc_exit") (param $status i32)
  (call $end_call)
  (unreachable))

;; --- random bytes ----------------------------------------------------------------------------------------------------

(global $draws (mut i64) (i64.const 0))

;; Adds a word to a hash, with the output function of SplitMix64.
(func $mix (param $hash i64) (param $word i64) (result i64) (local $x i64)
  (local.set $x (i64.add (i64.xor (local.get $hash) (local.get $word)) (i64.const 0x9e3779b97f4a7c15)))
  (local.set $x (i64.mul (call $fold (local.get $x) (i64.const 30)) (i64.const 0xbf58476d1ce4e5b9)))
  (local.set $x (i64.mul (call $fold (local.get $x) (i64.const 27)) (i64.const 0x94d049bb133111eb)))
  (call $fold (local.get $x) (i64.const 31)))

(func $fold (param $x i64) (param $bits i64) (result i64)
  (i64.xor (local.get $x) (i64.shr_u (local.get $x) (local.get $bits))))

;; Each draw hashes the whole context. With one seed of 64 bits, ids of 128 bits would collide like ids of 64.
(func $draw (result i64)
  (global.set $draws (i64.add (global.get $draws) (i64.const 1)))
  (call $mix (i64.const 0) (global.get $draws))
  (call $mix (global.get $node))
  (call $mix (global.get $incarnation))
  (call $mix (global.get $counter))
  (call $mix (global.get $now)))

(func (export "random_get") (param $out i32) (param $length i32) (result i32) (local $i i32) (local $bits i64)
  (loop $bytes
    (if (i32.lt_u (local.get $i) (local.get $length)) (then
      (if (i32.eqz (i32.rem_u (local.get $i) (i32.const 8))) (then (local.set $bits (call $draw))))
      (i64.store8 (i32.add (local.get $out) (local.get $i)) (local.get $bits))
      (local.set $bits (i64.shr_u (local.get $bits) (i64.const 8)))
      (local.set $i (i32.add (local.get $i) (i32.const 1)))
      (br $bytes))))
  (global.get $SUCCESS))

;; --- clocks ----------------------------------------------------------------------------------------------------------

;; Each reading advances its clock, so that a loop that waits for a time ends.
(global $TICK_NS i64 (i64.const 1000))
;; Clock 0.
(global $wall_ns (mut i64) (i64.const 0))
;; All other clocks. Go's runtime does not start if this is zero.
(global $monotonic_ns (mut i64) (i64.const 1_000_000_000))

;; Some generators take their seed from this clock. So it jumps to a random time of 60 bits, but never back.
(func $scatter_monotonic_clock (local $time i64)
  (local.set $time (i64.shr_u (call $draw) (i64.const 4)))
  (if (i64.gt_u (local.get $time) (global.get $monotonic_ns)) (then (global.set $monotonic_ns (local.get $time)))))

(func $time (param $clock i32) (result i64)
  (select (global.get $monotonic_ns) (global.get $wall_ns) (local.get $clock)))

(func (export "clock_time_get") (param $clock i32) (param $precision i64) (param $out i32) (result i32)
  (i64.store (local.get $out) (call $time (local.get $clock)))
  (if (local.get $clock)
    (then (global.set $monotonic_ns (i64.add (global.get $monotonic_ns) (global.get $TICK_NS))))
    (else (global.set $wall_ns (i64.add (global.get $wall_ns) (global.get $TICK_NS)))))
  (global.get $SUCCESS))

(func (export "clock_res_get") (param $clock i32) (param $out i32) (result i32)
  (i64.store (local.get $out) (global.get $TICK_NS))
  (global.get $SUCCESS))

;; The time until a subscription is due. Its 48 bytes have the caller's id at offset 0, and the kind at 8.
;; Kind 0 is a timer, with the clock at 16, the timeout at 24, and the flag "absolute" at 40. Streams are always ready.
(func $wait_ns (param $subscription i32) (result i64) (local $timeout i64) (local $start i64)
  (if (i32.load8_u offset=8 (local.get $subscription)) (then (return (i64.const 0))))
  (local.set $timeout (i64.load offset=24 (local.get $subscription)))
  (if (i32.load16_u offset=40 (local.get $subscription))
    (then (local.set $start (call $time (i32.load offset=16 (local.get $subscription))))))
  (if (i64.lt_u (local.get $timeout) (local.get $start)) (then (return (i64.const 0))))
  (i64.sub (local.get $timeout) (local.get $start)))

;; Sleeping takes no time: the clocks jump to the earliest subscription, which is the only event.
(func (export "poll_oneoff") (param $next i32) (param $event i32) (param $left i32) (param $count i32) (result i32)
  (local $earliest i32) (local $wait i64)
  (if (i32.eqz (local.get $left)) (then (return (global.get $EINVAL))))
  (local.set $earliest (local.get $next))
  (loop $subscriptions
    (if (i64.lt_u (call $wait_ns (local.get $next)) (call $wait_ns (local.get $earliest)))
      (then (local.set $earliest (local.get $next))))
    (local.set $next (i32.add (local.get $next) (i32.const 48)))
    (br_if $subscriptions (local.tee $left (i32.sub (local.get $left) (i32.const 1)))))
  (local.set $wait (call $wait_ns (local.get $earliest)))
  (global.set $wall_ns (i64.add (global.get $wall_ns) (local.get $wait)))
  (global.set $monotonic_ns (i64.add (global.get $monotonic_ns) (local.get $wait)))
  ;; An event has the caller's id at offset 0, and the kind at 10.
  (memory.fill (local.get $event) (i32.const 0) (i32.const 32))
  (i64.store (local.get $event) (i64.load (local.get $earliest)))
  (i32.store8 offset=10 (local.get $event) (i32.load8_u offset=8 (local.get $earliest)))
  (i32.store (local.get $count) (i32.const 1))
  (global.get $SUCCESS))

(func (export "sched_yield") (result i32) (global.get $SUCCESS))

;; --- standard streams ------------------------------------------------------------------------------------------------

;; An unfinished line waits in $LINE_BYTES bytes of globals. The adapter can't take memory for it: the plugin's
;; allocator may be what has failed, and Go's assumes that nobody else grows the memory. So $swap_line exchanges these
;; globals with the first bytes of the memory, and a second call restores both before the plugin runs again.
(global $line_length (mut i32) (i32.const 0))

(func $is_between (param $x i32) (param $low i32) (param $high i32) (result i32)
  (i32.and (i32.ge_u (local.get $x) (local.get $low)) (i32.le_u (local.get $x) (local.get $high))))

;; The number of leading one bits of a byte of UTF-8: 0 for ASCII, 1 inside a character, else the character's size.
(func $leading_ones (param $byte i32) (result i32)
  (i32.clz (i32.xor (i32.shl (local.get $byte) (i32.const 24)) (i32.const -1))))

;; The size of the character at an offset of the line, or 0 if it is not valid UTF-8.
(func $character_size (param $at i32) (result i32) (local $size i32) (local $i i32) (local $pair i32)
  (local.set $size (call $leading_ones (i32.load8_u (local.get $at))))
  (if (i32.eqz (local.get $size)) (then (return (i32.const 1))))
  (block $invalid
    (br_if $invalid (i32.gt_u (i32.add (local.get $at) (local.get $size)) (global.get $line_length)))
    ;; The first two bytes reveal numbers outside Unicode, overlong forms, and surrogates.
    (local.set $pair
      (i32.or (i32.shl (i32.load8_u (local.get $at)) (i32.const 8)) (i32.load8_u offset=1 (local.get $at))))
    (br_if $invalid (i32.eqz (call $is_between (local.get $pair) (i32.const 0xc280) (i32.const 0xf48f))))
    (br_if $invalid (call $is_between (local.get $pair) (i32.const 0xe080) (i32.const 0xe09f)))
    (br_if $invalid (call $is_between (local.get $pair) (i32.const 0xf080) (i32.const 0xf08f)))
    (br_if $invalid (call $is_between (local.get $pair) (i32.const 0xeda0) (i32.const 0xedbf)))
    (loop $rest
      (local.set $i (i32.add (local.get $i) (i32.const 1)))
      (if (i32.eq (local.get $i) (local.get $size)) (then (return (local.get $size))))
      (br_if $rest (i32.eq (call $leading_ones (i32.load8_u (i32.add (local.get $at) (local.get $i)))) (i32.const 1)))))
  (i32.const 0))

;; Prints the line, with `?` for each byte that is not UTF-8. Such a byte would make $print trap.
(func $print_line (local $at i32) (local $size i32)
  (call $swap_line)
  (loop $characters
    (if (i32.lt_u (local.get $at) (global.get $line_length)) (then
      (if (local.tee $size (call $character_size (local.get $at)))
        (then (local.set $at (i32.add (local.get $at) (local.get $size))))
        (else (i32.store8 (local.get $at) (i32.const 0x3f))))
      (br $characters))))
  (call $print (i32.const 0) (global.get $line_length))
  (call $swap_line)
  (global.set $line_length (i32.const 0)))

(func $write_byte (param $byte i32) (local $room i32)
  (if (i32.eq (local.get $byte) (i32.const 0x0a)) (then (return (call $print_line))))
  ;; A long line continues in the next one, with the first character that does not fit.
  (local.set $room (i32.sub (global.get $LINE_BYTES) (global.get $line_length)))
  (if (i32.or (i32.eqz (local.get $room)) (i32.lt_u (local.get $room) (call $leading_ones (local.get $byte))))
    (then (call $print_line)))
  (call $swap_line)
  (i32.store8 (global.get $line_length) (local.get $byte))
  (call $swap_line)
  (global.set $line_length (i32.add (global.get $line_length) (i32.const 1))))

(func $write_bytes (param $from i32) (param $length i32) (local $i i32)
  (loop $bytes
    (if (i32.lt_u (local.get $i) (local.get $length)) (then
      (call $write_byte (i32.load8_u (i32.add (local.get $from) (local.get $i))))
      (local.set $i (i32.add (local.get $i) (i32.const 1)))
      (br $bytes)))))

;; Writes to standard output or standard error. Each part is an address and a length.
(func (export "fd_write") (param $fd i32) (param $part i32) (param $left i32) (param $written i32) (result i32)
  (local $sum i32)
  (if (i32.eqz (call $is_between (local.get $fd) (i32.const 1) (i32.const 2))) (then (return (global.get $EBADF))))
  (loop $parts
    (if (local.get $left) (then
      (call $write_bytes (i32.load (local.get $part)) (i32.load offset=4 (local.get $part)))
      (local.set $sum (i32.add (local.get $sum) (i32.load offset=4 (local.get $part))))
      (local.set $part (i32.add (local.get $part) (i32.const 8)))
      (local.set $left (i32.sub (local.get $left) (i32.const 1)))
      (br $parts))))
  (i32.store (local.get $written) (local.get $sum))
  (global.get $SUCCESS))

;; Standard input is empty.
(func (export "fd_read") (param $fd i32) (param i32 i32) (param $read i32) (result i32)
  (if (local.get $fd) (then (return (global.get $EBADF))))
  (i32.store (local.get $read) (i32.const 0))
  (global.get $SUCCESS))

;; The three streams are character devices (2) with the rights to read and to write (0x42). The C library takes that for
;; a terminal, and flushes each line.
(func (export "fd_fdstat_get") (param $fd i32) (param $out i32) (result i32)
  (if (i32.gt_u (local.get $fd) (i32.const 2)) (then (return (global.get $EBADF))))
  (i64.store (local.get $out) (i64.const 2))
  (i64.store offset=8 (local.get $out) (i64.const 0x42))
  (i64.store offset=16 (local.get $out) (i64.const 0))
  (global.get $SUCCESS))

;; --- no arguments, environment or directories ------------------------------------------------------------------------

(func (export "args_sizes_get") (export "environ_sizes_get") (param $count i32) (param $bytes i32) (result i32)
  (i32.store (local.get $count) (i32.const 0))
  (i32.store (local.get $bytes) (i32.const 0))
  (global.get $SUCCESS))

(func (export "args_get") (export "environ_get") (param i32 i32) (result i32) (global.get $SUCCESS))

;; Runtimes list their directories until they get this error, and abort at any other.
(func (export "fd_prestat_get") (param i32 i32) (result i32) (global.get $EBADF))

;; --- no files, sockets or signals: one function for each signature ---------------------------------------------------

(func (export "fd_close") (export "fd_datasync") (export "fd_sync") (export "proc_raise")
  (param i32) (result i32) (global.get $ENOTSUP))
(func (export "fd_fdstat_set_flags") (export "fd_filestat_get") (export "fd_renumber") (export "fd_tell")
  (export "sock_shutdown")
  (param i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "fd_prestat_dir_name") (export "path_create_directory") (export "path_remove_directory")
  (export "path_unlink_file") (export "sock_accept")
  (param i32 i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "path_filestat_get") (export "path_symlink") (export "sock_send")
  (param i32 i32 i32 i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "path_readlink") (export "path_rename") (export "sock_recv")
  (param i32 i32 i32 i32 i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "fd_pread") (export "fd_pwrite") (export "fd_readdir")
  (param i32 i32 i32 i64 i32) (result i32) (global.get $ENOTSUP))
(func (export "fd_advise") (export "fd_filestat_set_times") (param i32 i64 i64 i32) (result i32) (global.get $ENOTSUP))
(func (export "fd_allocate") (export "fd_fdstat_set_rights") (param i32 i64 i64) (result i32) (global.get $ENOTSUP))
(func (export "fd_filestat_set_size") (param i32 i64) (result i32) (global.get $ENOTSUP))
(func (export "fd_seek") (param i32 i64 i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "path_filestat_set_times") (param i32 i32 i32 i32 i64 i64 i32) (result i32) (global.get $ENOTSUP))
(func (export "path_link") (param i32 i32 i32 i32 i32 i32 i32) (result i32) (global.get $ENOTSUP))
(func (export "path_open") (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32) (global.get $ENOTSUP))
