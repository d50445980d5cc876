;; A minimal module. Tests replace the placeholder at the end with instructions.
(module
  (import "peermon" "param" (func $param (param i32) (result f64)))
  (import "peermon" "emit" (func $emit (param i32 i32 f64)))
  (import "peermon" "event" (func $event (param i32 i32 i32 f64)))
  (memory (export "memory") 1)
  (data (i32.const 0)
    "{\"abi\": 1, \"inputs\": [\"load.1\"], \"params\": [{\"name\": \"limit\", \"default\": 1}],"
    "\"metrics\": [{\"name\": \"value\"}]}")
  (func (export "manifest") (result i32) (i32.const 0))
  (func $self (export "on_sample") (param i32 f64 f64)
    BODY))
