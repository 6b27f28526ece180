apiVersion: v2
name: statehouse
description: A Raft cluster that runs WebAssembly state machines
version: 0.7.0
appVersion: 0.7.0
