"""The family "upgrade": two releases, an activation and changes of parameters under all other
faults. See docs/simulator.md."""
