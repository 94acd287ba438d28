"""What users ask the view, each query from one `supply.view.snapshot.Snapshot`."""
