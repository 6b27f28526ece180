;; Gives `runner.wat` the program's memory and its start. The program imports the runner, so the runner cannot import
;; the program, and calls these functions through a table.
(module
  (import "program" "memory" (memory 0))
  (import "program" "_start" (func $start))
  (import "runner" "table" (table 7 funcref))

  (func $load8 (param i32) (result i32) (i32.load8_u (local.get 0)))
  (func $load32 (param i32) (result i32) (i32.load (local.get 0)))
  (func $load64 (param i32) (result i64) (i64.load (local.get 0)))
  (func $store8 (param i32 i32) (i32.store8 (local.get 0) (local.get 1)))
  (func $store32 (param i32 i32) (i32.store (local.get 0) (local.get 1)))
  (func $store64 (param i32 i64) (i64.store (local.get 0) (local.get 1)))

  (elem (i32.const 0) func $start $load8 $load32 $load64 $store8 $store32 $store64))
