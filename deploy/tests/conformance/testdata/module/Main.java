package app;

import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.Request;
import java.util.Scanner;

/** Takes a permit from inside a module, and prints the title of the library's license. */
public class Main {
    public static void main(String[] args) throws Exception {
        try (Permitd permits = Permitd.create();
                Lease lease = permits.semaphore("db").acquire(Request.permits(1).limit(1));
                Scanner license = new Scanner(Permitd.class.getResourceAsStream("/META-INF/LICENSE"))) {
            System.out.println("slots " + lease.slots() + ", " + license.next() + " " + license.next());
        }
    }
}
