apiVersion: v2
name: statehouse
description: A Raft cluster that runs WebAssembly state machines
version: 0.3.0
appVersion: 0.3.0
