"""The APIs of Kafka's admin client: topics, settings, the cluster, users, ACLs, quotas, and open transactions."""
