"""Run the scheduler: workers, the plan applier, explanations and what-if runs."""
