// Copies all ACLs from one cluster to another, including those that MirrorMaker leaves out. docs/operate/migration.md uses it.
//
//   java -cp 'kafka/libs/*' CopyAcls.java OLD.properties NEW.properties
//
// Each file has the settings of an administrator's client, with bootstrap.servers. The program deletes nothing, and can
// be repeated. It prints each ACL that the new cluster refuses, and then exits with 1.

import java.util.Collection;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.utils.Utils;

public class CopyAcls {
  public static void main(String[] arguments) throws Exception {
    if (arguments.length != 2) {
      System.err.println("usage: CopyAcls.java OLD.properties NEW.properties");
      System.exit(2);
    }
    int refused = 0;
    try (Admin source = Admin.create(Utils.loadProps(arguments[0]));
        Admin target = Admin.create(Utils.loadProps(arguments[1]))) {
      Collection<AclBinding> acls = source.describeAcls(AclBindingFilter.ANY).values().get();
      for (Map.Entry<AclBinding, KafkaFuture<Void>> outcome : target.createAcls(acls).values().entrySet()) {
        try {
          outcome.getValue().get();
        } catch (ExecutionException failure) {
          System.out.println("refused " + outcome.getKey() + ": " + failure.getCause().getMessage());
          refused++;
        }
      }
      System.out.println((acls.size() - refused) + " ACLs copied, " + refused + " refused");
    }
    System.exit(refused == 0 ? 0 : 1);
  }
}
