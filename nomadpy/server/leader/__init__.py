"""Leader-only duties, started on election and stopped when leadership is lost."""
