cluster("shop")
postgres("db")
