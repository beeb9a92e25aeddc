"""Keep one task from exhausting its host: the platform's share, the order of OOM kills, and their explanations."""
