"""Write the intermediate form as job files, with their variables and volumes."""
