"""What both the scheduler and the workers of the connector run."""
