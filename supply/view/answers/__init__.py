"""What users ask the view. Each query reads one `supply.view.snapshot.Snapshot`."""
