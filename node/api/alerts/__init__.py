"""Works out supply chain alerts and attempts from the supply view and the state."""
