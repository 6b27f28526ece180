;; Stands between the host, the tables and a WASI program. It exports `behavior` to the host, and all functions of WASI
;; preview 1 to the program. It only moves bytes: `session.js` decides their meaning.
;;
;; Each call goes to the tables first. If their answer begins with a zero byte, the rest is the program's first input,
;; and the program starts. From then on each query of the tables is a step. If the program returns, so does the call, and
;; the host can rewind the instance. Otherwise the call ends through `process`.
;;
;; The module's own memory is that of the tables. They free the request of each step.
(module
  (import "host" "memory" (memory 0))
  (import "host" "realloc" (func $realloc (param i32 i32 i32 i32) (result i32)))
  (import "host" "apply" (func $apply (param i64 i32 i64 i64 i32 i64 i32 i32 i32) (result i32)))
  (import "host" "query" (func $query (param i64 i64 i64 i32 i32) (result i32)))
  (import "host" "free-result" (func $free_result (param i32)))
  (import "host" "answer" (func $answer (param i32 i32)))
  (import "host" "write-error" (func $write_error (param i32 i32)))
  (import "host" "refuse" (func $refuse (param i32 i32 i32)))

  ;; The steps, as in `session.js`.
  (global $WRITE i64 (i64.const 1))
  (global $READ i64 (i64.const 2))
  (global $EXIT i64 (i64.const 3))
  (global $TIME i64 (i64.const 4))
  (global $RANDOM i64 (i64.const 5))

  (global $EBADF i32 (i32.const 8))
  (global $EINVAL i32 (i32.const 28))
  (global $ENOTSUP i32 (i32.const 58))
  (global $ESPIPE i32 (i32.const 70))
  ;; The most bytes that one step takes or returns, except for input.
  (global $CHUNK i32 (i32.const 65536))

  ;; Output that the tables have not seen. They get it when the program needs a reply or ends.
  (global $output (mut i32) (i32.const 0))
  (global $output_length (mut i32) (i32.const 0))
  ;; The buffer for standard error.
  (global $error (mut i32) (i32.const 0))
  ;; The unread input, and a copy of the result that contains it.
  (global $input (mut i32) (i32.const 0))
  (global $input_length (mut i32) (i32.const 0))
  (global $input_result (mut i32) (i32.const 0))
  ;; A program runs only once in an instance. After the trap of a second call, the host repeats that in a pristine one.
  (global $has_run (mut i32) (i32.const 0))
  ;; The monotonic clock, in nanoseconds. Only sleeping advances it, so reading it says nothing about the call's time.
  (global $elapsed (mut i64) (i64.const 1000000000))

  ;; The program's memory. `memory.wat` fills the table.
  (table (export "table") 7 funcref)
  (func $load8 (param i32) (result i32) (call_indirect (param i32) (result i32) (local.get 0) (i32.const 1)))
  (func $load32 (param i32) (result i32) (call_indirect (param i32) (result i32) (local.get 0) (i32.const 2)))
  (func $load64 (param i32) (result i64) (call_indirect (param i32) (result i64) (local.get 0) (i32.const 3)))
  (func $store8 (param i32 i32) (call_indirect (param i32 i32) (local.get 0) (local.get 1) (i32.const 4)))
  (func $store32 (param i32 i32) (call_indirect (param i32 i32) (local.get 0) (local.get 1) (i32.const 5)))
  (func $store64 (param i32 i64) (call_indirect (param i32 i64) (local.get 0) (local.get 1) (i32.const 6)))

  (func $from_program (param $to i32) (param $from i32) (param $length i32)
    (local $step i32)
    (loop $next
      (if (i32.eqz (local.get $length)) (then (return)))
      (local.set $step (if (result i32) (i32.lt_u (local.get $length) (i32.const 8))
        (then (i32.store8 (local.get $to) (call $load8 (local.get $from))) (i32.const 1))
        (else (i64.store (local.get $to) (call $load64 (local.get $from))) (i32.const 8))))
      (local.set $to (i32.add (local.get $to) (local.get $step)))
      (local.set $from (i32.add (local.get $from) (local.get $step)))
      (local.set $length (i32.sub (local.get $length) (local.get $step)))
      (br $next)))

  (func $to_program (param $to i32) (param $from i32) (param $length i32)
    (local $step i32)
    (loop $next
      (if (i32.eqz (local.get $length)) (then (return)))
      (local.set $step (if (result i32) (i32.lt_u (local.get $length) (i32.const 8))
        (then (call $store8 (local.get $to) (i32.load8_u (local.get $from))) (i32.const 1))
        (else (call $store64 (local.get $to) (i64.load (local.get $from))) (i32.const 8))))
      (local.set $to (i32.add (local.get $to) (local.get $step)))
      (local.set $from (i32.add (local.get $from) (local.get $step)))
      (local.set $length (i32.sub (local.get $length) (local.get $step)))
      (br $next)))

  (func $clear (param $to i32) (param $words i32)
    (loop $next
      (local.set $words (i32.sub (local.get $words) (i32.const 1)))
      (call $store64 (i32.add (local.get $to) (i32.mul (local.get $words) (i32.const 8))) (i64.const 0))
      (br_if $next (local.get $words))))

  (func $min (param i32 i32) (result i32)
    (select (local.get 0) (local.get 1) (i32.lt_u (local.get 0) (local.get 1))))

  ;; Returns the step's result: a tag, and then the address and the length of its answer. A refusal ends the call.
  (func $step (param $kind i64) (param $number i32) (param $at i32) (param $length i32) (result i32)
    (local $result i32)
    (local.set $result (call $query
      (local.get $kind) (i64.extend_i32_u (local.get $number)) (i64.const 0) (local.get $at) (local.get $length)))
    (if (i32.load8_u (local.get $result))
      (then (call $refuse
        (i32.load offset=4 (local.get $result))
        (i32.load offset=8 (local.get $result))
        (i32.load offset=12 (local.get $result)))))
    (local.get $result))

  (func $step_with_output (param $kind i64) (param $number i32) (result i32)
    (call $step (local.get $kind) (local.get $number) (global.get $output) (global.get $output_length))
    (global.set $output (i32.const 0))
    (global.set $output_length (i32.const 0)))

  (func $set_input (param $result i32) (param $skipped i32)
    (global.set $input (i32.add (i32.load offset=4 (local.get $result)) (local.get $skipped)))
    (global.set $input_length (i32.sub (i32.load offset=8 (local.get $result)) (local.get $skipped)))
    (memory.copy (global.get $input_result) (local.get $result) (i32.const 16)))

  (func (export "proc_exit") (param $status i32)
    (local $result i32)
    (local.set $result (call $step_with_output (global.get $EXIT) (local.get $status)))
    (call $answer (i32.load offset=4 (local.get $result)) (i32.load offset=8 (local.get $result)))
    unreachable)

  (func $run_if_asked (param $result i32) (result i32)
    (if (i32.load8_u (local.get $result)) (then (return (local.get $result))))
    (if (i32.eqz (i32.load offset=8 (local.get $result))) (then (return (local.get $result))))
    (if (i32.load8_u (i32.load offset=4 (local.get $result))) (then (return (local.get $result))))
    (global.set $input_result (call $realloc (i32.const 0) (i32.const 0) (i32.const 4) (i32.const 16)))
    (call $set_input (local.get $result) (i32.const 1))
    (global.set $has_run (i32.const 1))
    (call_indirect (i32.const 0))
    (local.set $result (call $query
      (global.get $EXIT) (i64.const 0) (i64.const 0) (global.get $output) (global.get $output_length)))
    ;; The code 0 reports a crash, which `process` explains with the program's last words.
    (if (i32.and (i32.load8_u (local.get $result)) (i32.eqz (i32.load offset=4 (local.get $result))))
      (then (call $refuse (i32.const 0) (i32.load offset=8 (local.get $result)) (i32.load offset=12 (local.get $result)))))
    (local.get $result))

  (func (export "apply") (param i64 i32 i64 i64 i32 i64 i32 i32 i32) (result i32)
    (if (global.get $has_run) (then unreachable))
    (call $run_if_asked (call $apply (local.get 0) (local.get 1) (local.get 2) (local.get 3) (local.get 4)
      (local.get 5) (local.get 6) (local.get 7) (local.get 8))))

  (func (export "query") (param i64 i64 i64 i32 i32) (result i32)
    (if (global.get $has_run) (then unreachable))
    (call $run_if_asked (call $query (local.get 0) (local.get 1) (local.get 2) (local.get 3) (local.get 4))))

  ;; Writes at most a chunk.
  (func $write (param $file i32) (param $from i32) (param $length i32)
    (local $at i32)
    (if (i32.eq (local.get $file) (i32.const 2))
      (then
        (global.set $error (call $realloc (global.get $error) (i32.const 0) (i32.const 1) (local.get $length)))
        (call $from_program (global.get $error) (local.get $from) (local.get $length))
        (call $write_error (global.get $error) (local.get $length))
        (return)))
    (if (i32.gt_u (i32.add (global.get $output_length) (local.get $length)) (global.get $CHUNK))
      (then (call $free_result (call $step_with_output (global.get $WRITE) (i32.const 0)))))
    (local.set $at (global.get $output_length))
    (global.set $output_length (i32.add (local.get $at) (local.get $length)))
    (global.set $output (call $realloc (global.get $output) (local.get $at) (i32.const 1) (global.get $output_length)))
    (call $from_program (i32.add (global.get $output) (local.get $at)) (local.get $from) (local.get $length)))

  (func (export "fd_write") (param $file i32) (param $list i32) (param $count i32) (param $written i32) (result i32)
    (local $total i32) (local $from i32) (local $left i32) (local $length i32)
    (if (i32.gt_u (i32.sub (local.get $file) (i32.const 1)) (i32.const 1)) (then (return (global.get $EBADF))))
    (loop $next
      (if (local.get $left)
        (then
          (local.set $length (call $min (local.get $left) (global.get $CHUNK)))
          (call $write (local.get $file) (local.get $from) (local.get $length))
          (local.set $from (i32.add (local.get $from) (local.get $length)))
          (local.set $left (i32.sub (local.get $left) (local.get $length)))
          (local.set $total (i32.add (local.get $total) (local.get $length)))
          (br $next)))
      (if (local.get $count)
        (then
          (local.set $from (call $load32 (local.get $list)))
          (local.set $left (call $load32 (i32.add (local.get $list) (i32.const 4))))
          (local.set $list (i32.add (local.get $list) (i32.const 8)))
          (local.set $count (i32.sub (local.get $count) (i32.const 1)))
          (br $next))))
    (call $store32 (local.get $written) (local.get $total))
    (i32.const 0))

  ;; Like a terminal, it returns the input that waits, and asks for more only if there is none.
  (func (export "fd_read") (param $file i32) (param $list i32) (param $count i32) (param $read i32) (result i32)
    (local $total i32) (local $length i32)
    (if (local.get $file) (then (return (global.get $EBADF))))
    (block $end
      (loop $next
        (br_if $end (i32.eqz (local.get $count)))
        (local.set $length (call $load32 (i32.add (local.get $list) (i32.const 4))))
        (if (i32.and (i32.ne (local.get $length) (i32.const 0)) (i32.eqz (global.get $input_length)))
          (then
            (br_if $end (local.get $total))
            (call $free_result (global.get $input_result))
            (call $set_input (call $step_with_output (global.get $READ) (i32.const 0)) (i32.const 0))))
        (local.set $length (call $min (local.get $length) (global.get $input_length)))
        (call $to_program (call $load32 (local.get $list)) (global.get $input) (local.get $length))
        (global.set $input (i32.add (global.get $input) (local.get $length)))
        (global.set $input_length (i32.sub (global.get $input_length) (local.get $length)))
        (local.set $total (i32.add (local.get $total) (local.get $length)))
        (local.set $list (i32.add (local.get $list) (i32.const 8)))
        (local.set $count (i32.sub (local.get $count) (i32.const 1)))
        (br $next)))
    (call $store32 (local.get $read) (local.get $total))
    (i32.const 0))

  ;; Copies the answer of a step to the program.
  (func $fill (param $kind i64) (param $to i32) (param $length i32)
    (local $result i32)
    (local.set $result (call $step (local.get $kind) (local.get $length) (i32.const 0) (i32.const 0)))
    (call $to_program (local.get $to) (i32.load offset=4 (local.get $result)) (local.get $length))
    (call $free_result (local.get $result)))

  (func (export "random_get") (param $to i32) (param $left i32) (result i32)
    (local $length i32)
    (loop $next
      (if (local.tee $length (call $min (local.get $left) (global.get $CHUNK)))
        (then
          (call $fill (global.get $RANDOM) (local.get $to) (local.get $length))
          (local.set $to (i32.add (local.get $to) (local.get $length)))
          (local.set $left (i32.sub (local.get $left) (local.get $length)))
          (br $next))))
    (i32.const 0))

  (func (export "clock_time_get") (param $clock i32) (param i64) (param $to i32) (result i32)
    (if (i32.gt_u (local.get $clock) (i32.const 3)) (then (return (global.get $EINVAL))))
    (if (local.get $clock)
      (then (call $store64 (local.get $to) (global.get $elapsed)))
      (else (call $fill (global.get $TIME) (local.get $to) (i32.const 8))))
    (i32.const 0))

  (func (export "clock_res_get") (param i32) (param $to i32) (result i32)
    (call $store64 (local.get $to) (i64.const 1))
    (i32.const 0))

  ;; Reports a subscription as ready.
  (func $report (param $asked i32) (param $event i32)
    (call $clear (local.get $event) (i32.const 4))
    (call $store64 (local.get $event) (call $load64 (local.get $asked)))
    (call $store8 (i32.add (local.get $event) (i32.const 10)) (call $load8 (i32.add (local.get $asked) (i32.const 8))))
    (call $store64 (i32.add (local.get $event) (i32.const 16)) (i64.const 1)))

  ;; Returns the time on the monotonic clock at which the subscription of a clock ends.
  (func $deadline (param $asked i32) (result i64)
    (local $timeout i64)
    (local.set $timeout (call $load64 (i32.add (local.get $asked) (i32.const 24))))
    (if (i32.eqz (i32.and (call $load8 (i32.add (local.get $asked) (i32.const 40))) (i32.const 1)))
      (then (return (i64.add (global.get $elapsed) (local.get $timeout)))))
    ;; The log's clock stands still, so waiting for one of its times changes nothing.
    (select (local.get $timeout) (i64.const 0) (call $load32 (i32.add (local.get $asked) (i32.const 16)))))

  ;; Files are always ready. Without one, the earliest clock is: sleeping takes no time.
  (func (export "poll_oneoff") (param $asked i32) (param $events i32) (param $count i32) (param $ready i32) (result i32)
    (local $total i32) (local $first i32) (local $first_end i64) (local $end i64)
    (if (i32.eqz (local.get $count)) (then (return (global.get $EINVAL))))
    (local.set $first_end (i64.const -1))
    (loop $next
      (if (call $load8 (i32.add (local.get $asked) (i32.const 8)))
        (then
          (call $report (local.get $asked) (i32.add (local.get $events) (i32.mul (local.get $total) (i32.const 32))))
          (if (call $is_closed (call $load32 (i32.add (local.get $asked) (i32.const 16))))
            (then (call $store8
              (i32.add (i32.add (local.get $events) (i32.const 8)) (i32.mul (local.get $total) (i32.const 32)))
              (global.get $EBADF))))
          (local.set $total (i32.add (local.get $total) (i32.const 1))))
        (else
          (if (i64.le_u (local.tee $end (call $deadline (local.get $asked))) (local.get $first_end))
            (then (local.set $first (local.get $asked)) (local.set $first_end (local.get $end))))))
      (local.set $asked (i32.add (local.get $asked) (i32.const 48)))
      (br_if $next (local.tee $count (i32.sub (local.get $count) (i32.const 1)))))
    (if (i32.eqz (local.get $total))
      (then
        (if (i64.gt_u (local.get $first_end) (global.get $elapsed)) (then (global.set $elapsed (local.get $first_end))))
        (call $report (local.get $first) (local.get $events))
        (local.set $total (i32.const 1))))
    (call $store32 (local.get $ready) (local.get $total))
    (i32.const 0))

  (func (export "sched_yield") (result i32) (i32.const 0))
  (func (export "proc_raise") (param i32) (result i32) unreachable)

  ;; The only argument is the program's name, "machine". There are no environment variables.
  (func (export "args_sizes_get") (param $count i32) (param $bytes i32) (result i32)
    (call $store32 (local.get $count) (i32.const 1))
    (call $store32 (local.get $bytes) (i32.const 8))
    (i32.const 0))
  (func (export "args_get") (param $list i32) (param $text i32) (result i32)
    (call $store32 (local.get $list) (local.get $text))
    (call $store64 (local.get $text) (i64.const 0x00656e696863616d))
    (i32.const 0))
  (func (export "environ_sizes_get") (param $count i32) (param $bytes i32) (result i32)
    (call $store32 (local.get $count) (i32.const 0))
    (call $store32 (local.get $bytes) (i32.const 0))
    (i32.const 0))
  (func (export "environ_get") (param i32 i32) (result i32) (i32.const 0))

  ;; The three standard files are terminals (character devices without seeking), so C's library writes each line at once.
  (func $is_closed (param $file i32) (result i32) (i32.gt_u (local.get $file) (i32.const 2)))
  (func (export "fd_fdstat_get") (param $file i32) (param $to i32) (result i32)
    (if (call $is_closed (local.get $file)) (then (return (global.get $EBADF))))
    (call $clear (local.get $to) (i32.const 3))
    (call $store8 (local.get $to) (i32.const 2))
    ;; The rights to read or write, and to poll.
    (call $store64 (i32.add (local.get $to) (i32.const 8))
      (select (i64.const 0x8000040) (i64.const 0x8000002) (local.get $file)))
    (i32.const 0))
  (func (export "fd_filestat_get") (param $file i32) (param $to i32) (result i32)
    (if (call $is_closed (local.get $file)) (then (return (global.get $EBADF))))
    (call $clear (local.get $to) (i32.const 8))
    (call $store8 (i32.add (local.get $to) (i32.const 16)) (i32.const 2))
    (i32.const 0))
  (func (export "fd_fdstat_set_flags") (param $file i32) (param i32) (result i32)
    (select (global.get $EBADF) (global.get $ENOTSUP) (call $is_closed (local.get $file))))
  ;; They stay open.
  (func (export "fd_close") (param $file i32) (result i32)
    (select (global.get $EBADF) (i32.const 0) (call $is_closed (local.get $file))))
  (func $no_seek (param $file i32) (result i32)
    (select (global.get $EBADF) (global.get $ESPIPE) (call $is_closed (local.get $file))))
  (func (export "fd_tell") (param i32 i32) (result i32) (call $no_seek (local.get 0)))
  (func (export "fd_seek") (param i32 i64 i32 i32) (result i32) (call $no_seek (local.get 0)))
  (func (export "fd_pread") (export "fd_pwrite") (param i32 i32 i32 i64 i32) (result i32) (call $no_seek (local.get 0)))

  ;; There are no other files, no folders and no sockets.
  (func (export "fd_datasync") (export "fd_sync") (param i32) (result i32) (global.get $EBADF))
  (func (export "fd_prestat_get") (export "fd_renumber") (export "sock_shutdown")
    (param i32 i32) (result i32) (global.get $EBADF))
  (func (export "fd_prestat_dir_name") (export "path_create_directory") (export "path_remove_directory")
    (export "path_unlink_file") (export "sock_accept") (param i32 i32 i32) (result i32) (global.get $EBADF))
  (func (export "path_filestat_get") (export "path_symlink") (export "sock_send")
    (param i32 i32 i32 i32 i32) (result i32) (global.get $EBADF))
  (func (export "path_readlink") (export "path_rename") (export "sock_recv")
    (param i32 i32 i32 i32 i32 i32) (result i32) (global.get $EBADF))
  (func (export "path_link") (param i32 i32 i32 i32 i32 i32 i32) (result i32) (global.get $EBADF))
  (func (export "path_open") (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32) (global.get $EBADF))
  (func (export "path_filestat_set_times") (param i32 i32 i32 i32 i64 i64 i32) (result i32) (global.get $EBADF))
  (func (export "fd_advise") (param i32 i64 i64 i32) (result i32) (global.get $EBADF))
  (func (export "fd_allocate") (export "fd_fdstat_set_rights") (param i32 i64 i64) (result i32) (global.get $EBADF))
  (func (export "fd_filestat_set_size") (param i32 i64) (result i32) (global.get $EBADF))
  (func (export "fd_filestat_set_times") (param i32 i64 i64 i32) (result i32) (global.get $EBADF))
  (func (export "fd_readdir") (param i32 i32 i32 i64 i32) (result i32) (global.get $EBADF)))
