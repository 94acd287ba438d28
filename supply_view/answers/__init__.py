"""What users ask the view. Each query reads one `supply_view.snapshot.Snapshot`."""
