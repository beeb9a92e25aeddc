"""The APIs of other products: Consul's catalog and KV store, and Mesos frameworks."""
