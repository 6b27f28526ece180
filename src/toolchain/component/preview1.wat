;; Adapter from WASI preview 1 to WASI 0.2. It is added to components of Go, and to those of C and Zig whose libraries
;; import preview 1. Clocks, random bytes and output are provided by the host, through the functions of WASI 0.2 that
;; `preview1.wit` describes. A component imports them only if its program uses them.
;;
;; There are no arguments, no environment and no files. A program traps if it exits, or waits for longer than a
;; millisecond.
(module
  (import "env" "memory" (memory 0))
  (import "wasi:clocks/monotonic-clock@0.2.0" "now" (func $now (result i64)))
  (import "wasi:random/random@0.2.0" "get-random-u64" (func $random (result i64)))
  (import "wasi:cli/stdout@0.2.0" "get-stdout" (func $stdout (result i32)))
  (import "wasi:cli/stderr@0.2.0" "get-stderr" (func $stderr (result i32)))
  ;; Parameters: the stream, the address and length of the data, and the address of the result.
  (import "wasi:io/streams@0.2.0" "[method]output-stream.blocking-write-and-flush"
    (func $write (param i32 i32 i32 i32)))
  (import "wasi:io/streams@0.2.0" "[resource-drop]output-stream" (func $drop (param i32)))

  (func (export "sched_yield") (result i32) (i32.const 0))
  (func (export "proc_exit") (param i32) unreachable)

  ;; A pause of up to a millisecond ends at once: Go's runtime pauses before it prints the reason for a crash. Any other
  ;; wait traps, because it would never end.
  (func (export "poll_oneoff") (param $asked i32) (param $event i32) (param $count i32) (param $events i32) (result i32)
    (if
      (i32.or
        (i32.or
          (i32.ne (local.get $count) (i32.const 1))
          (i32.load8_u offset=8 (local.get $asked)))
        (i64.gt_u (i64.load offset=24 (local.get $asked)) (i64.const 1000000)))
      (then unreachable))
    ;; The event has the user data of the subscription, no error, and the type of a clock.
    (i64.store (local.get $event) (i64.load (local.get $asked)))
    (i64.store offset=8 (local.get $event) (i64.const 0))
    (i32.store (local.get $events) (i32.const 1))
    (i32.const 0))

  ;; There are no arguments and no environment variables: their number and size are 0.
  (func $none (param i32 i32) (result i32)
    (i32.store (local.get 0) (i32.const 0))
    (i32.store (local.get 1) (i32.const 0))
    (i32.const 0))
  (export "args_sizes_get" (func $none))
  (export "environ_sizes_get" (func $none))
  (func $nothing (param i32 i32) (result i32) (i32.const 0))
  (export "args_get" (func $nothing))
  (export "environ_get" (func $nothing))

  ;; A component must not call the host while it allocates memory for the host, but Go's garbage collector reads the
  ;; clock. Go's bindings pause the clock meanwhile, and get the time that was last read. The published adapter has a
  ;; function of the same name.
  (global $paused (mut i32) (i32.const 0))
  (global $time (mut i64) (i64.const 1))
  (func (export "adapter_monotonic_clock_set_paused") (param i32) (global.set $paused (local.get 0)))

  ;; The host has only the clock of the log, which counts from 1970 in every interface.
  (func (export "clock_time_get") (param i32 i64 i32) (result i32)
    (if (i32.eqz (global.get $paused)) (then (global.set $time (call $now))))
    (i64.store align=1 (local.get 2) (global.get $time))
    (i32.const 0))

  (func (export "random_get") (param $to i32) (param $bytes i32) (result i32)
    (local $drawn i64)
    (block $end
      (loop $next
        (br_if $end (i32.lt_u (local.get $bytes) (i32.const 8)))
        (i64.store align=1 (local.get $to) (call $random))
        (local.set $to (i32.add (local.get $to) (i32.const 8)))
        (local.set $bytes (i32.sub (local.get $bytes) (i32.const 8)))
        (br $next)))
    (if (local.get $bytes) (then (local.set $drawn (call $random))))
    (block $end
      (loop $next
        (br_if $end (i32.eqz (local.get $bytes)))
        (i64.store8 (local.get $to) (local.get $drawn))
        (local.set $drawn (i64.shr_u (local.get $drawn) (i64.const 8)))
        (local.set $to (i32.add (local.get $to) (i32.const 1)))
        (local.set $bytes (i32.sub (local.get $bytes) (i32.const 1)))
        (br $next)))
    (i32.const 0))

  ;; Writes a list of (address, length) to standard output or error. The program has no buffer for the host's result of
  ;; 12 bytes, so it goes to address 0, and the previous contents are restored.
  (func (export "fd_write") (param $file i32) (param $list i32) (param $count i32) (param $written i32) (result i32)
    (local $bytes i32) (local $stream i32) (local $kept i64) (local $kept_too i32)
    (if (i32.eq (local.get $file) (i32.const 1))
      (then (local.set $stream (call $stdout)))
      (else
        (if (i32.ne (local.get $file) (i32.const 2)) (then (return (i32.const 8))))
        (local.set $stream (call $stderr))))
    (local.set $kept (i64.load (i32.const 0)))
    (local.set $kept_too (i32.load (i32.const 8)))
    (block $end
      (loop $next
        (br_if $end (i32.eqz (local.get $count)))
        (call $write
          (local.get $stream) (i32.load (local.get $list)) (i32.load offset=4 (local.get $list)) (i32.const 0))
        (i64.store (i32.const 0) (local.get $kept))
        (i32.store (i32.const 8) (local.get $kept_too))
        (local.set $bytes (i32.add (local.get $bytes) (i32.load offset=4 (local.get $list))))
        (local.set $list (i32.add (local.get $list) (i32.const 8)))
        (local.set $count (i32.sub (local.get $count) (i32.const 1)))
        (br $next)))
    (call $drop (local.get $stream))
    (i32.store (local.get $written) (local.get $bytes))
    (i32.const 0))

  ;; Reports standard output and error as terminals (character devices that can be written but not sought), so that the
  ;; C library writes each line at once. Lines in its buffer would be lost with the instance.
  (func (export "fd_fdstat_get") (param $file i32) (param $to i32) (result i32)
    (if (i32.and (i32.ne (local.get $file) (i32.const 1)) (i32.ne (local.get $file) (i32.const 2)))
      (then (return (i32.const 8))))
    (i64.store align=1 (local.get $to) (i64.const 2))
    (i64.store offset=8 align=1 (local.get $to) (i64.const 64))
    (i64.store offset=16 align=1 (local.get $to) (i64.const 0))
    (i32.const 0))

  (func (export "clock_res_get") (param i32 i32) (result i32)
    (i64.store align=1 (local.get 1) (i64.const 1))
    (i32.const 0))
  (func (export "proc_raise") (param i32) (result i32) unreachable)

  ;; No file is ever open, so these functions return 8 (EBADF). Libraries import them even if the program never calls
  ;; them, or can handle the error.
  (func $file (param i32) (result i32) (i32.const 8))
  (export "fd_close" (func $file))
  (export "fd_datasync" (func $file))
  (export "fd_sync" (func $file))
  (func $file_1 (param i32 i32) (result i32) (i32.const 8))
  (export "fd_fdstat_set_flags" (func $file_1))
  (export "fd_filestat_get" (func $file_1))
  (export "fd_prestat_get" (func $file_1))
  (export "fd_renumber" (func $file_1))
  (export "fd_tell" (func $file_1))
  (export "sock_shutdown" (func $file_1))
  (func $file_2 (param i32 i32 i32) (result i32) (i32.const 8))
  (export "fd_prestat_dir_name" (func $file_2))
  (export "path_create_directory" (func $file_2))
  (export "path_remove_directory" (func $file_2))
  (export "path_unlink_file" (func $file_2))
  (export "sock_accept" (func $file_2))
  (func (export "fd_read") (param i32 i32 i32 i32) (result i32) (i32.const 8))
  (func $file_4 (param i32 i32 i32 i32 i32) (result i32) (i32.const 8))
  (export "path_filestat_get" (func $file_4))
  (export "path_symlink" (func $file_4))
  (export "sock_send" (func $file_4))
  (func $file_5 (param i32 i32 i32 i32 i32 i32) (result i32) (i32.const 8))
  (export "path_readlink" (func $file_5))
  (export "path_rename" (func $file_5))
  (export "sock_recv" (func $file_5))
  (func (export "path_link") (param i32 i32 i32 i32 i32 i32 i32) (result i32) (i32.const 8))
  (func (export "path_open") (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32) (i32.const 8))
  (func (export "path_filestat_set_times") (param i32 i32 i32 i32 i64 i64 i32) (result i32) (i32.const 8))
  (func (export "fd_advise") (param i32 i64 i64 i32) (result i32) (i32.const 8))
  (func (export "fd_allocate") (param i32 i64 i64) (result i32) (i32.const 8))
  (func (export "fd_fdstat_set_rights") (param i32 i64 i64) (result i32) (i32.const 8))
  (func (export "fd_filestat_set_size") (param i32 i64) (result i32) (i32.const 8))
  (func (export "fd_filestat_set_times") (param i32 i64 i64 i32) (result i32) (i32.const 8))
  (func $file_at (param i32 i32 i32 i64 i32) (result i32) (i32.const 8))
  (export "fd_pread" (func $file_at))
  (export "fd_pwrite" (func $file_at))
  (export "fd_readdir" (func $file_at))
  (func (export "fd_seek") (param i32 i64 i32 i32) (result i32) (i32.const 8)))
