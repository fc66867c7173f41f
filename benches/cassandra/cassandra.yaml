# The settings that all nodes share. Addresses and ports are set on the command line.
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
num_tokens: 16
# Like the other systems, a node flushes a write before it acknowledges it.
commitlog_sync: batch
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      - seeds: "127.0.0.1,127.0.0.2,127.0.0.3"
# The default provider is a separate download, and nothing is encrypted.
crypto_provider:
  - class_name: org.apache.cassandra.security.JREProvider
# Over loopback, compression would only cost CPU.
internode_compression: none
# With the default of 2 s, a cold JVM on few cores drops writes during the load and has to replay them as hints.
write_request_timeout: 10s

# Cassandra 5's recommendations for new clusters.
storage_compatibility_mode: NONE
memtable:
  configurations:
    default:
      class_name: TrieMemtable
memtable_allocation_type: offheap_objects
sstable:
  selected_format: bti
default_compaction:
  class_name: UnifiedCompactionStrategy
  parameters:
    scaling_parameters: T4
commitlog_disk_access_mode: auto
trickle_fsync: true
# BTI tables do not use the key cache.
key_cache_size: 0MiB
