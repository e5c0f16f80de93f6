"""The same ordinary programs with eight of Kafka's clients, against Penstock and Kafka, while a node is killed.

catalogue.py says which programs there are, and clients/ has them. playing.py runs them against one system,
observations.py sums up what each one saw, and judge.py compares the two systems.
"""
